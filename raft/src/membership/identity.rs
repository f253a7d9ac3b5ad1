//! Member and cluster ids, computed like in etcd.
//!
//! A member's id is a hash of its peer URLs and the cluster token. A cluster's id is a hash of its
//! members' ids. So the first members of a cluster compute the same ids without talking to each
//! other, and clusters with the same URLs but different tokens get different ids.
//!
//! Unlike in etcd, a cluster that was restored from a backup has an id of its own. Only its second
//! half differs from the id that is computed from its initial members, so the flags still match the
//! data directory.
//!
//! Source: etcd's `membership/member.go` and `membership/cluster.go`.

use sha1::{Digest, Sha1};

/// Bit mask of the half of a cluster's id that depends only on its initial members and its token. A restore
/// from a backup changes only the other half.
const FOUNDERS: u64 = u64::MAX << 32;

/// Returns the id of one of the first members: the first eight bytes of the SHA-1 over the sorted
/// peer URLs, joined without a separator, and the cluster token.
pub fn member_id(peer_urls: &[impl AsRef<str>], token: &str) -> u64 {
    let mut urls: Vec<&str> = peer_urls.iter().map(AsRef::as_ref).collect();
    urls.sort_unstable();
    let mut hash = Sha1::new();
    for url in urls {
        hash.update(url.as_bytes());
    }
    hash.update(token.as_bytes());
    first_u64(hash)
}

/// Returns the id of a member that is added to a running cluster. The hash has the Unix time in
/// seconds instead of the token, so the same URL gets a new id each time.
pub fn added_member_id(peer_urls: &[impl AsRef<str>], unix_seconds: i64) -> u64 {
    member_id(peer_urls, &unix_seconds.to_string())
}

/// Returns the id of a cluster: the first eight bytes of the SHA-1 over its members' ids in
/// ascending order, each as eight bytes in big-endian order.
pub fn cluster_id(member_ids: impl IntoIterator<Item = u64>) -> u64 {
    let mut ids: Vec<u64> = member_ids.into_iter().collect();
    ids.sort_unstable();
    let mut hash = Sha1::new();
    for id in ids {
        hash.update(id.to_be_bytes());
    }
    first_u64(hash)
}

/// Returns the id of a cluster that is restored from `backup`. `cluster_id` is the id computed from
/// its initial members.
///
/// A member of the former cluster that still runs has a different cluster id, so the two histories
/// cannot mix.
pub(crate) fn restored_cluster_id(cluster_id: u64, backup: &[u8]) -> u64 {
    let mut hash = Sha1::new();
    hash.update(cluster_id.to_be_bytes());
    hash.update(backup);
    (cluster_id & FOUNDERS) | (first_u64(hash) & !FOUNDERS)
}

/// Returns whether two clusters began with the same members and the same token. Then they are the
/// same cluster, or one of them was restored from a backup.
pub fn have_same_founders(cluster: u64, other: u64) -> bool {
    cluster & FOUNDERS == other & FOUNDERS
}

fn first_u64(hash: Sha1) -> u64 {
    let digest = hash.finalize();
    let mut first = [0; 8];
    first.copy_from_slice(&digest[..8]);
    u64::from_be_bytes(first)
}

#[cfg(test)]
mod tests {
    use super::*;

    /// These ids and the ones below were printed by etcd.
    #[test]
    fn the_default_single_member_has_the_same_ids_as_in_etcd() {
        let id = member_id(&["http://localhost:2380"], "etcd-cluster");
        assert_eq!(id, 0x8e9e_05c5_2164_694d);
        assert_eq!(cluster_id([id]), 0xcdf8_1819_4e3a_8c32);
    }

    #[test]
    fn three_members_and_their_cluster_have_the_same_ids_as_in_etcd() {
        let ids: Vec<u64> = ["100", "101", "102"]
            .map(|host| {
                member_id(
                    &[format!("http://192.168.99.{host}:2380").as_str()],
                    "docker-etcd",
                )
            })
            .to_vec();
        assert_eq!(
            ids,
            [
                0xc88e_2ccc_bb28_7a01,
                0x773d_30c9_fc66_40b4,
                0xcbd7_fa8d_0129_7113
            ]
        );
        assert_eq!(cluster_id(ids), 0xf841_85fa_5f91_bdf6);
    }

    #[test]
    fn clusters_restored_from_different_backups_get_ids_that_differ_from_each_other_and_the_original()
     {
        let former = cluster_id([1, 2, 3]);
        let ids = [&b"a"[..], b"b"].map(|backup| restored_cluster_id(former, backup));
        assert_eq!(ids[0], restored_cluster_id(former, b"a"));
        assert!(ids[0] != ids[1] && !ids.contains(&former));
        assert!(ids.iter().all(|id| have_same_founders(*id, former)));
        assert!(!have_same_founders(cluster_id([1, 2, 4]), former));
    }

    #[test]
    fn members_with_host_names_have_the_same_ids_as_in_etcd() {
        let ids = [
            "http://node1:2380",
            "http://node2:2380",
            "http://etcd2:2380",
        ]
        .map(|url| member_id(&[url], "mritd-etcd-cluster"));
        assert_eq!(
            ids,
            [
                0x377a_a109_74e8_238d,
                0xf75e_d833_c7cb_be65,
                0x9de2_d4fd_bbd8_35b6
            ]
        );
    }

    #[test]
    fn a_derived_member_id_matches_etcds_even_with_leading_zeros() {
        let ids = ["2380", "2381", "2382"].map(|port| {
            member_id(
                &[format!("http://192.168.9.100:{port}").as_str()],
                "etcd-cluster-test",
            )
        });
        assert_eq!(format!("{:x}", ids[0]), "b7124c8d88451");
        assert_eq!(ids[1..], [0xe356_6533_5259_ca10, 0x235d_cf74_ed62_48d5]);
    }

    #[test]
    fn members_added_with_the_same_peer_urls_at_different_times_get_different_ids() {
        let urls = ["http://192.168.99.101:2380"];
        let first = added_member_id(&urls, 1_500_000_000);
        assert_ne!(first, added_member_id(&urls, 1_500_000_001));
        assert_ne!(first, member_id(&urls, "docker-etcd"));
        assert_eq!(
            first,
            member_id(&["http://192.168.99.101:2380"], "1500000000")
        );
    }

    #[test]
    fn the_member_id_does_not_depend_on_the_order_of_peer_urls() {
        assert_eq!(
            member_id(&["http://b:1", "http://a:1"], "t"),
            member_id(&["http://a:1", "http://b:1"], "t")
        );
    }
}
