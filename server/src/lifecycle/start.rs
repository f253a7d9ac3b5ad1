//! Starts a node, in the stages of `Stage`. A damaged member heals first, and a node without data
//! forms or joins a cluster.

use std::sync::Arc;
use std::time::Instant;

use varve_raft::{Config as RaftConfig, Healing, RaftError};

use super::data_dir::DataDir;
use super::error::NodeError;
use super::first_start::{EarlierStarts, FirstStart};
use super::node::{Finding, RunningNode};
use super::ports::Ports;
use super::settings::raft_config;
use super::storage::Storage;
use super::{earlier_members, founder, heal, join, peer_hosts, takeover};
use crate::config::Config;
use crate::login::Login;
use crate::members::FormerCluster;
use crate::members::discovery;
use crate::tuning::FULL_DISK_RETRY_INTERVAL;

/// Why a node starts again.
enum Restart {
    Found(Finding),
    /// The node ran as a cluster of its own, but belongs to the given former cluster.
    Rejoin(FormerCluster),
}

impl RunningNode {
    /// Starts a node. A damaged member is first replaced by the cluster. Must be called
    /// on a thread of a tokio runtime that may block.
    pub async fn start(config: &Config) -> Result<Self, NodeError> {
        Self::start_on(config, Storage::open).await
    }

    /// Starts a node on the given storage.
    pub async fn start_on(
        config: &Config,
        storage: impl FnOnce(&Config) -> Storage,
    ) -> Result<Self, NodeError> {
        Self::start_after(config, storage, None).await
    }

    /// Restarts a node that stopped because its files became unusable.
    pub async fn start_again(config: &Config, finding: Finding) -> Result<Self, NodeError> {
        Self::start_after(config, Storage::open, Some(Restart::Found(finding))).await
    }

    /// Sets aside the files of a node that ran as a cluster of its own, and heals it as a member of
    /// the cluster `former`.
    pub(crate) async fn rejoin(config: &Config, former: FormerCluster) -> Result<Self, NodeError> {
        Self::start_after(config, Storage::open, Some(Restart::Rejoin(former))).await
    }

    async fn start_after(
        config: &Config,
        storage: impl FnOnce(&Config) -> Storage,
        restart: Option<Restart>,
    ) -> Result<Self, NodeError> {
        let start = Start::new(config, storage).await?;
        let damage = start.prepare(restart).await?;
        start.run(damage).await
    }
}

/// The next stage of startup. Most stages carry the settings of the replica.
enum Stage {
    /// Finds the other members if this member must heal. Holds the damage that was just found.
    Discover(Option<String>),
    /// Records durably that the member has this damage.
    BeginHealing(Box<RaftConfig>, String),
    /// Decides how a node without data starts.
    Plan(Box<RaftConfig>),
    /// If the member is healing, waits until the cluster has replaced it.
    Replace(Box<RaftConfig>),
    /// Opens the store and the ports. Damage, a removal or a full disk restarts from `Discover`.
    Open(Box<RaftConfig>),
}

/// A startup in progress. If it fails, it closes its ports before it unlocks the directory.
struct Start<'c> {
    config: &'c Config,
    /// A copy of the node's configuration to which discovery adds the member list. An existing member needs
    /// that list only to contact its peers when it must be rebuilt after corruption.
    listed: Config,
    ports: Ports,
    storage: Storage,
    login: Arc<Login>,
    data_dir: DataDir,
    began: Instant,
    /// Whether the data directory held no member's data when this start began.
    is_new: bool,
    /// Whether startup has already logged that it waits for free disk space, so that it logs this only once.
    waits_for_space: bool,
}

impl<'c> Start<'c> {
    /// Locks the data directory, and binds the ports.
    async fn new(
        config: &'c Config,
        storage: impl FnOnce(&Config) -> Storage,
    ) -> Result<Self, NodeError> {
        let taken_ports = takeover::run(config).await?;
        earlier_members::check(config).await?;
        let data_dir = DataDir::wait_for(&config.data_dir, config.wal_dir.as_deref()).await?;
        // Set up logins first, because a node that cannot authenticate users must not join a
        // cluster.
        let login = Login::new(config).map_err(|error| NodeError::Login(error.to_string()))?;
        let login = Arc::new(login);
        let storage = storage(config);
        let began = Instant::now();
        let is_new = !data_dir.has_member();
        let listed = if is_new {
            discovered(config).await?
        } else {
            config.clone()
        };
        let ports = taken_ports.map_or_else(|| Ports::open(&listed), Ok)?;
        Ok(Self {
            config,
            listed,
            ports,
            storage,
            login,
            data_dir,
            began,
            is_new,
            waits_for_space: false,
        })
    }

    fn raft_config(&self, config: &Config) -> Box<RaftConfig> {
        Box::new(raft_config(
            config,
            &self.data_dir,
            &self.storage,
            &self.ports,
        ))
    }

    /// Prepares the files of a restarting node. Returns the description of the corruption, if that
    /// caused the restart.
    async fn prepare(&self, restart: Option<Restart>) -> Result<Option<String>, NodeError> {
        match restart {
            Some(Restart::Found(Finding::Damaged(damage))) => return Ok(Some(damage)),
            Some(Restart::Found(Finding::Removed)) => self.set_removed_aside()?,
            Some(Restart::Rejoin(former)) => {
                let raft = self.raft_config(self.config);
                founder::begin_healing(self.config, &raft, &self.ports.dialer, former).await?;
            }
            None => {}
        }
        Ok(None)
    }

    fn set_removed_aside(&self) -> Result<(), NodeError> {
        Ok(varve_raft::set_removed_aside(
            &self.raft_config(self.config),
        )?)
    }

    /// Goes through the stages until the node serves, or one of them fails permanently.
    async fn run(mut self, damage: Option<String>) -> Result<RunningNode, NodeError> {
        let mut stage = Stage::Discover(damage);
        loop {
            stage = match stage {
                Stage::Discover(damage) => self.discover(damage).await?,
                Stage::BeginHealing(raft, damage) => self.begin_healing(raft, &damage).await?,
                Stage::Plan(raft) => self.plan(raft).await?,
                Stage::Replace(raft) => self.replace(raft).await?,
                Stage::Open(raft) => {
                    let engine = varve_raft::engine_of(&raft);
                    match self.open(*raft).await {
                        Ok(running) => return Ok(self.finish(running)),
                        Err(error) => {
                            heal::check_engine(self.config, engine.as_deref(), &error)?;
                            self.recover(error, engine.as_deref()).await?
                        }
                    }
                }
            };
        }
    }

    async fn discover(&mut self, damage: Option<String>) -> Result<Stage, NodeError> {
        let mut raft = self.raft_config(&self.listed);
        if self.data_dir.has_member() && (damage.is_some() || Healing::under_way(&raft)?.is_some())
        {
            self.listed = discovered(self.config).await?;
            raft = self.raft_config(&self.listed);
        }
        Ok(match damage {
            Some(damage) => Stage::BeginHealing(raft, damage),
            None => Stage::Plan(raft),
        })
    }

    async fn begin_healing(&self, raft: Box<RaftConfig>, damage: &str) -> Result<Stage, NodeError> {
        let mut damaged = Healing::damaged_member(&raft);
        let mut others = Vec::new();
        if damaged.is_none() && self.config.auto_heal {
            // The files do not identify the member, so ask the other members which id has this
            // node's peer URLs.
            if let FirstStart::Heal(lost) = self.first_start(EarlierStarts::Unknown).await? {
                damaged = Some(lost.damaged);
                others = lost.others;
            }
        }
        heal::begin(&self.listed, &raft, damaged, others, damage)?;
        Ok(Stage::Plan(raft))
    }

    /// Decides how a node without data starts, and records the decision in `raft` or in the data
    /// directory.
    async fn plan(&self, mut raft: Box<RaftConfig>) -> Result<Stage, NodeError> {
        if Healing::under_way(&raft)?.is_some() || self.data_dir.has_member() {
            return Ok(Stage::Replace(raft));
        }
        let history = if varve_raft::had_member(&raft)? {
            EarlierStarts::Former
        } else {
            EarlierStarts::None
        };
        match self.first_start(history).await? {
            FirstStart::Form => {}
            FirstStart::Found(token) => raft.initial_cluster_token = token,
            FirstStart::Join(joining) => raft.join = Some(joining),
            FirstStart::Heal(lost) => {
                heal::begin(
                    &self.listed,
                    &raft,
                    Some(lost.damaged),
                    lost.others,
                    &lost.reason,
                )?;
            }
        }
        Ok(Stage::Replace(raft))
    }

    async fn first_start(&self, history: EarlierStarts) -> Result<FirstStart, NodeError> {
        let start = join::plan_first_start(&self.listed, &self.ports, history).await;
        start.map_err(|error| NodeError::Join(error.to_string()))
    }

    async fn replace(&self, raft: Box<RaftConfig>) -> Result<Stage, NodeError> {
        let Some(healing) = Healing::under_way(&raft)? else {
            return Ok(Stage::Open(raft));
        };
        heal::replace_member(&self.listed, &raft, &healing, &self.ports).await?;
        if !self.data_dir.has_member() {
            // The member was removed, so the node joins as a new member.
            return Ok(Stage::Discover(None));
        }
        Ok(Stage::Open(self.raft_config(&self.listed)))
    }

    async fn open(&self, raft: RaftConfig) -> Result<RunningNode, NodeError> {
        RunningNode::open(self.config, raft, &self.storage, &self.ports, &self.login).await
    }

    /// Returns the stage after a failed attempt to open the files of `engine`. Fails with the error if
    /// another attempt cannot help.
    async fn recover(
        &mut self,
        error: NodeError,
        engine: Option<&str>,
    ) -> Result<Stage, NodeError> {
        match error {
            NodeError::Raft(error) if heal::is_damage_at_start(self.config, engine, &error) => {
                return Ok(Stage::Discover(Some(error.to_string())));
            }
            NodeError::Raft(RaftError::Removed { .. }) if self.config.formation.is_set() => {
                tracing::warn!("this member was removed, so the node joins as a new one");
                self.set_removed_aside()?;
            }
            NodeError::Raft(error) if error.is_no_space() && self.data_dir.has_member() => {
                if !std::mem::replace(&mut self.waits_for_space, true) {
                    tracing::error!("the start waits for space: {error}");
                }
                tokio::time::sleep(FULL_DISK_RETRY_INTERVAL).await;
            }
            error => return Err(error),
        }
        Ok(Stage::Discover(None))
    }

    fn finish(self, mut running: RunningNode) -> RunningNode {
        running.data_dir = Some(self.data_dir);
        running.created = self.is_new.then(Instant::now);
        running.watch_healing(self.began);
        running.watch_files();
        if self.config.auto_heal {
            running.watch_corruption();
        }
        running
    }
}

/// Returns the settings with the members that discovery finds, and with this member's peer URLs as
/// they appear in that member list.
async fn discovered(config: &Config) -> Result<Config, NodeError> {
    let found = discovery::find_members(config).await;
    let mut found = found.map_err(|error| NodeError::Join(error.to_string()))?;
    peer_hosts::use_listed_urls(&mut found)
        .await
        .map_err(|error| NodeError::Join(error.to_string()))?;
    Ok(found)
}
