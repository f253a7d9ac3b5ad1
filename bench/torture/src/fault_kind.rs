//! The kinds of faults.

/// A kind of fault. Its victim is one member unless the name says otherwise.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum FaultKind {
    Kill,
    KillAll,
    LateWrite,
    PowerLoss,
    PowerLossOfAll,
    Pause,
    LinkDown,
    OneWayDrops,
    OnlyHears,
    OnlySpeaks,
    CutOff,
    DiskFull,
    DiskHangs,
    DiskSpike,
    RollingRestart,
    MoveLeader,
    ReplaceMember,
}

impl FaultKind {
    /// Every kind of fault, with its name and its weight in the random choice. A rolling restart takes long,
    /// so it is picked separately and less often.
    const KINDS: [(Self, &'static str, usize); 17] = [
        (Self::Kill, "kill -9", 3),
        (Self::KillAll, "kill -9 of all", 1),
        (Self::LateWrite, "kill -9 during a slow write", 3),
        (Self::PowerLoss, "power loss", 3),
        (Self::PowerLossOfAll, "power loss of all", 3),
        (Self::Pause, "SIGSTOP", 2),
        (Self::LinkDown, "link down", 2),
        (Self::OneWayDrops, "one-way drops on a link", 2),
        (Self::OnlyHears, "member only hears", 1),
        (Self::OnlySpeaks, "member only speaks", 1),
        (Self::CutOff, "member cut off from members", 1),
        (Self::DiskFull, "disk full", 1),
        (Self::DiskHangs, "disk hangs", 1),
        (Self::DiskSpike, "disk hangs for 500 ms", 1),
        (Self::MoveLeader, "leadership moved", 1),
        (Self::ReplaceMember, "member replaced", 1),
        (Self::RollingRestart, "rolling restart", 0),
    ];

    /// Returns the name in the result table.
    pub(crate) fn name(self) -> &'static str {
        let found = Self::KINDS.iter().find(|(kind, ..)| *kind == self);
        found.map_or("", |(_, name, _)| name)
    }

    /// Returns whether the members' files must be able to lose unsynced data.
    pub(crate) fn takes_power(self) -> bool {
        matches!(self, Self::PowerLoss | Self::PowerLossOfAll)
    }

    /// Returns each kind once.
    pub(crate) fn kinds() -> Vec<Self> {
        Self::KINDS.iter().map(|(kind, ..)| *kind).collect()
    }

    /// Returns each kind as often as its weight.
    pub(crate) fn weighted() -> Vec<Self> {
        let repeated = |(kind, _, weight): &(Self, _, usize)| std::iter::repeat_n(*kind, *weight);
        Self::KINDS.iter().flat_map(repeated).collect()
    }
}

/// Returns the kind with this name. Fails with a list of all names.
pub(crate) fn parse_fault(name: &str) -> Result<FaultKind, String> {
    let names = FaultKind::KINDS.map(|(_, name, _)| name).join(", ");
    let found = FaultKind::kinds().into_iter().find(|it| it.name() == name);
    found.ok_or(format!("the kinds are: {names}"))
}
