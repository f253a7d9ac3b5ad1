//! The faults that a cluster can suffer, and how each is injected and repaired.
//!
//! The schedules of `failover`, `outages` and `torture` choose the members and the times.

use std::time::Duration;

use super::LocalCluster;
use crate::error::Result;
use crate::process::Signal;
use crate::small_disk::SmallDisk;
use crate::tuning::KILL_TIMEOUT;

/// The indexes of two members. If a fault has a direction, it leads from the first to the second.
pub type MemberPair = (usize, usize);

/// Returns both directions of each link.
pub fn both_ways(links: &[MemberPair]) -> Vec<MemberPair> {
    let both = |&(one, other): &MemberPair| [(one, other), (other, one)];
    links.iter().flat_map(both).collect()
}

/// A fault, with the indexes of the members that it affects.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Fault {
    /// SIGKILL. The repair starts the members again.
    Kill(Vec<usize>),
    /// SIGSTOP. The repair sends SIGCONT.
    Pause(Vec<usize>),
    /// These directions of links deliver nothing, and report no error.
    Cut(Vec<MemberPair>),
    /// These directions of links carry only so many bytes per second.
    Throttle(Vec<MemberPair>, u64),
    /// The links close their open connections, and each new one immediately.
    Reject(Vec<MemberPair>),
    /// The links are cut. The repair discards their pending data and closes their connections.
    Reset(Vec<MemberPair>),
    /// The open connections of the links discard all data, and new connections work. The repair
    /// closes the dead connections, because etcd would keep some of them for ever.
    BlackHole(Vec<MemberPair>),
    /// The member's network interface is down, also for its clients.
    InterfaceDown(usize),
    /// Each sync of the members takes this long.
    SlowSyncs(Vec<usize>, Duration),
    /// The member's small disk is full.
    FullDisk(usize),
    /// All writes to the member's small disk hang.
    FrozenDisk(usize),
}

impl LocalCluster {
    /// Returns the fault that cuts all links of a member in both directions.
    pub fn isolation(&self, member: usize) -> Fault {
        Fault::Cut(both_ways(&self.links_from(member)))
    }

    /// Returns the links from a member to all others.
    pub fn links_from(&self, member: usize) -> Vec<MemberPair> {
        let others = (0..self.members.len()).filter(|other| *other != member);
        others.map(|other| (member, other)).collect()
    }

    /// Injects a fault, and repairs it after `length`.
    pub async fn hold(&mut self, fault: Fault, length: Duration) -> Result<()> {
        self.inject(&fault).await?;
        tokio::time::sleep(length).await;
        self.repair(&fault).await
    }

    /// Injects a fault. Fails if the cluster lacks the network or the disks for it.
    pub async fn inject(&mut self, fault: &Fault) -> Result<()> {
        match fault {
            Fault::Kill(members) => self.signal(members, Signal::KILL),
            Fault::Pause(members) => self.signal(members, Signal::STOP),
            Fault::Cut(links) => self.set_cut(links, true).await?,
            Fault::Throttle(links, rate) => self.set_rate(links, Some(*rate))?,
            Fault::Reject(links) => self.set_rejecting(links, true)?,
            Fault::Reset(links) => self.set_cut(&both_ways(links), true).await?,
            Fault::BlackHole(links) => {
                for &(one, other) in links {
                    self.network.proxies()?.black_hole(one, other);
                }
            }
            Fault::InterfaceDown(member) => self.network.set_interface(*member, false).await?,
            Fault::SlowSyncs(members, time) => self.set_sync_time(members, Some(*time))?,
            Fault::FullDisk(member) => self.change_disk(*member, async |it| it.fill()).await?,
            Fault::FrozenDisk(member) => self.change_disk(*member, SmallDisk::freeze).await?,
        }
        Ok(())
    }

    /// Repairs a fault. It may fail if the fault is not active.
    pub async fn repair(&mut self, fault: &Fault) -> Result<()> {
        match fault {
            Fault::Kill(members) => self.restart_killed(members).await?,
            Fault::Pause(members) => self.signal(members, Signal::CONT),
            Fault::Cut(links) => self.set_cut(links, false).await?,
            Fault::Throttle(links, _) => self.set_rate(links, None)?,
            Fault::Reject(links) => self.set_rejecting(links, false)?,
            Fault::Reset(links) => {
                for &(one, other) in links {
                    self.network.proxies()?.reset(one, other);
                }
                self.set_cut(&both_ways(links), false).await?;
            }
            Fault::BlackHole(links) => {
                for &(one, other) in links {
                    self.network.proxies()?.close_dead(one, other);
                }
            }
            Fault::InterfaceDown(member) => self.network.set_interface(*member, true).await?,
            Fault::SlowSyncs(members, _) => self.set_sync_time(members, None)?,
            Fault::FullDisk(member) => self.change_disk(*member, async |it| it.empty()).await?,
            Fault::FrozenDisk(member) => self.change_disk(*member, SmallDisk::thaw).await?,
        }
        Ok(())
    }

    fn signal(&self, members: &[usize], signal: Signal) {
        for member in members {
            self.members[*member].signal(signal);
        }
    }

    /// Starts members again once all have exited. The wait does not block, because this thread
    /// may also run the clients.
    async fn restart_killed(&mut self, members: &[usize]) -> Result<()> {
        for member in members {
            self.members[*member].wait_for_exit(KILL_TIMEOUT).await?;
        }
        members.iter().try_for_each(|member| self.restart(*member))
    }

    async fn set_cut(&self, links: &[MemberPair], is_cut: bool) -> Result<()> {
        for &(from, to) in links {
            self.network.set_cut(from, to, is_cut).await?;
        }
        Ok(())
    }

    fn set_rate(&self, links: &[MemberPair], bytes_per_second: Option<u64>) -> Result<()> {
        for &(from, to) in links {
            self.network.proxies()?.set_rate(from, to, bytes_per_second);
        }
        Ok(())
    }

    fn set_rejecting(&self, links: &[MemberPair], is_rejecting: bool) -> Result<()> {
        let proxies = self.network.proxies()?;
        for &(one, other) in links {
            proxies.set_rejecting(one, other, is_rejecting);
        }
        Ok(())
    }

    fn set_sync_time(&self, members: &[usize], time: Option<Duration>) -> Result<()> {
        for member in members.iter().map(|index| &self.members[*index]) {
            let control = member.disk_control.as_ref();
            let control = control.ok_or_else(|| member.failed("has no simulated disk"))?;
            match time {
                Some(time) => control.set_sync_time(time),
                None => control.reset_sync_time(),
            }
        }
        Ok(())
    }

    async fn change_disk(
        &mut self,
        index: usize,
        change: impl AsyncFnOnce(&mut SmallDisk) -> std::result::Result<(), String>,
    ) -> Result<()> {
        let member = &self.members[index];
        let disk = self.small_disks.get_mut(index);
        let disk = disk.ok_or_else(|| member.failed("has no disk of its own"))?;
        change(disk).await.map_err(|what| member.failed(what))
    }
}
