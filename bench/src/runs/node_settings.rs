//! The settings with which Varve's nodes really run. Flags only ask for them: a node may fall back
//! to another kind of disk access, and a running cluster has flags of its own.

use std::collections::BTreeMap;

use itertools::Itertools;
use varve_harness::http::Metrics;
use varve_harness::warnings::warn;
use varve_harness::{Error, Result};

use crate::usage::last_value;

/// Returns a label of `varve_disk_info`.
fn disk_label<'m>(metrics: &'m Metrics, label: &str) -> Option<&'m str> {
    metrics.labels("varve_disk_info").next()?.remove(label)
}

/// Returns whether a node runs with `--unsafe-no-fsync`. It then counts the syncs that it skips.
pub(crate) fn skips_syncs(metrics: &Metrics) -> bool {
    disk_label(metrics, "disk") == Some("unsynced")
}

/// Returns the settings by the names of their flags. If the members differ, a setting lists all
/// values. etcd and earlier releases of Varve report none.
pub(crate) fn reported(members: &[Metrics]) -> BTreeMap<String, String> {
    let samples = members
        .iter()
        .flat_map(|it| it.labels("varve_storage_setting_info"));
    let pairs = samples.filter_map(|it| Some((*it.get("flag")?, *it.get("value")?)));
    let by_flag = pairs.unique().into_group_map().into_iter();
    by_flag
        .map(|(flag, values)| (flag.to_owned(), values.join(" or ")))
        .collect()
}

/// Warns if the node `name` does not sync its writes.
pub(crate) fn warn_if_unsynced(name: &str, metrics: &Metrics) {
    if skips_syncs(metrics) {
        warn(format!(
            "{name} runs with --unsafe-no-fsync: it makes no syncs, and its writes are not durable"
        ));
    }
}

/// Checks a node that was started with `flags`. Fails if they ask for io_uring, and it runs without.
pub(crate) fn check(name: &str, flags: &[String], metrics: &Metrics) -> Result<()> {
    warn_if_unsynced(name, metrics);
    if last_value(flags, "--disk") == Some("uring") && disk_label(metrics, "fallback") == Some("1")
    {
        return Err(Error::Usage(format!(
            "{name} cannot use --disk=uring, and would run with psync. The machine forbids io_uring, \
             or a simulated disk does: leave out --cloud, --sync-time, --disk-rate and --disk-iops"
        )));
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn node(disk: &str, fallback: u8) -> Metrics {
        let page = format!(
            "varve_disk_info{{disk=\"{disk}\",fallback=\"{fallback}\"}} 1\n\
             varve_storage_setting_info{{flag=\"engine\",value=\"btree\"}} 1\n\
             varve_storage_setting_info{{flag=\"disk\",value=\"{disk}\"}} 1\n"
        );
        Metrics::parse("", page)
    }

    #[test]
    fn a_setting_lists_each_value_that_a_member_reports() {
        let settings = reported(&[node("uring", 0), node("psync", 1), node("uring", 0)]);
        assert_eq!(settings["engine"], "btree");
        assert_eq!(settings["disk"], "uring or psync");
    }

    #[test]
    fn a_fallback_to_psync_is_refused_only_if_the_flags_ask_for_io_uring() {
        for (flags, is_refused) in [
            ("--disk=uring", true),
            ("--disk=psync --disk uring", true),
            ("--disk=uring --disk=auto", false),
            ("--disk-other=uring", false),
        ] {
            let flags = Vec::from_iter(flags.split(' ').map(str::to_owned));
            assert_eq!(
                check("varve", &flags, &node("psync", 1)).is_err(),
                is_refused
            );
            assert!(check("varve", &flags, &node("uring", 0)).is_ok());
        }
    }
}
