//! The lifecycle of a node: startup, supervision and shutdown.
//!
//! `start` takes a node through its stages, `assembly` puts it together, `supervision` watches it,
//! and [`node`] stops it. Before the first start, [`join`] decides whether the node forms a cluster
//! or joins one, and `peer_hosts` compares peer URLs. `heal` replaces a damaged member. `formation`
//! does both for nodes with `--join`. While a node waits for other members, `standby` answers on
//! its ports. `force_new_cluster` looks for members that the flag would remove, and `restored` for
//! those that a restored member must not meet. `founder` handles a first member that has lost its
//! data directory. While the node serves, `auto_compaction` and `disk_room` remove old history, and
//! `quota` keeps the cluster's quota and warns before it is used up. In a container,
//! `orphans` removes zombies.
//! `takeover` replaces a member of etcd, and [`rehearsal`] tries that start beforehand. `own_urls` keeps a
//! copy of a member away from its cluster. [`open_files`] and `address_space` deal with the limits of
//! the process. `inquiry` tells a tool the settings of a start, after a `trial_node` has run.

pub(crate) mod address_space;
mod agreement;
mod assembly;
mod auto_compaction;
pub(crate) mod data_dir;
mod disk_room;
mod earlier_members;
mod error;
mod first_start;
mod force_new_cluster;
pub(crate) mod formation;
pub(crate) mod founder;
pub(crate) mod heal;
pub(crate) mod inquiry;
#[doc(hidden)]
pub mod join;
pub mod node;
#[doc(hidden)]
pub mod open_files;
pub(crate) mod orphans;
mod own_urls;
mod peer_hosts;
pub(crate) mod ports;
mod quota;
#[doc(hidden)]
pub mod rehearsal;
mod restored;
mod settings;
pub(crate) mod standby;
mod start;
pub mod storage;
mod supervision;
#[doc(hidden)]
pub mod systemd;
mod takeover;
mod trial_node;
mod v2_prefix;
