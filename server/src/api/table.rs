//! The one table of all methods. The metrics, the JSON API and gRPC are generated from it.

/// Passes the table of all methods to the macro `$then`.
///
/// A row has etcd's name of the method, its kind, its path in the JSON API, its function in
/// [`api`](crate::api), and its opcodes in the binary protocol. The kinds:
///
/// | kind | requests | replies |
/// |---|---|---|
/// | `unary` | one | one |
/// | `range` | one | one, which each frontend writes in pieces |
/// | `stream` | one | a stream |
/// | `snapshot` | one | a stream, over gRPC in etcd's format |
/// | `both` | a stream | a stream |
///
/// Varve's own methods follow the semicolon. Only the JSON API has them.
#[macro_export]
macro_rules! methods {
    ($then:ident) => {
        $then! {
            "etcdserverpb.KV" {
                Range range "kv/range" range [RANGE]
                Put unary "kv/put" put [PUT]
                DeleteRange unary "kv/deleterange" delete_range [DELETE_RANGE]
                Txn unary "kv/txn" txn [TXN]
                Compact unary "kv/compaction" compact [COMPACTION]
            }
            "etcdserverpb.Watch" {
                Watch both "watch" watch [WATCH WATCH_CANCEL WATCH_PROGRESS]
            }
            "etcdserverpb.Lease" {
                LeaseKeepAlive both "lease/keepalive" keep_alive [LEASE_KEEP_ALIVE]
                LeaseGrant unary "lease/grant" grant_lease [LEASE_GRANT]
                LeaseRevoke unary "lease/revoke" revoke_lease [LEASE_REVOKE]
                LeaseTimeToLive unary "lease/timetolive" time_to_live [LEASE_TIME_TO_LIVE]
                LeaseLeases unary "lease/leases" leases [LEASE_LIST]
            }
            "etcdserverpb.Cluster" {
                MemberList unary "cluster/member/list" list_members [MEMBER_LIST]
                MemberAdd unary "cluster/member/add" add_member [MEMBER_ADD]
                MemberRemove unary "cluster/member/remove" remove_member [MEMBER_REMOVE]
                MemberUpdate unary "cluster/member/update" update_member [MEMBER_UPDATE]
                MemberPromote unary "cluster/member/promote" promote_member [MEMBER_PROMOTE]
            }
            "etcdserverpb.Maintenance" {
                Status unary "maintenance/status" status [STATUS]
                Alarm unary "maintenance/alarm" alarm [ALARM]
                Defragment unary "maintenance/defragment" defragment [DEFRAGMENT]
                Hash unary "maintenance/hash" hash []
                HashKV unary "maintenance/hashkv" hash_kv [HASH_KV]
                Snapshot snapshot "maintenance/snapshot" snapshot [SNAPSHOT SNAPSHOT_SINCE]
                MoveLeader unary "maintenance/transfer-leadership" move_leader [MOVE_LEADER]
                Downgrade unary "maintenance/downgrade" downgrade []
            }
            "etcdserverpb.Auth" {
                AuthStatus unary "auth/status" auth_status [AUTH_STATUS]
                AuthEnable unary "auth/enable" enable_auth []
                AuthDisable unary "auth/disable" disable_auth []
                Authenticate unary "auth/authenticate" authenticate [AUTHENTICATE]
                UserList unary "auth/user/list" list_users [USER_LIST]
                UserAdd unary "auth/user/add" add_user []
                UserGet unary "auth/user/get" get_user [USER_GET]
                UserDelete unary "auth/user/delete" delete_user []
                UserChangePassword unary "auth/user/changepw" change_user_password []
                UserGrantRole unary "auth/user/grant" grant_role []
                UserRevokeRole unary "auth/user/revoke" revoke_role []
                RoleList unary "auth/role/list" list_roles [ROLE_LIST]
                RoleAdd unary "auth/role/add" add_role []
                RoleGet unary "auth/role/get" get_role [ROLE_GET]
                RoleDelete unary "auth/role/delete" delete_role []
                RoleGrantPermission unary "auth/role/grant" grant_permission []
                RoleRevokePermission unary "auth/role/revoke" revoke_permission []
            }
            "v3lockpb.Lock" {
                Lock unary "lock/lock" lock [LOCK]
                Unlock unary "lock/unlock" unlock [UNLOCK]
            }
            "v3electionpb.Election" {
                Campaign unary "election/campaign" campaign [CAMPAIGN]
                Proclaim unary "election/proclaim" proclaim [PROCLAIM]
                Leader unary "election/leader" leader [LEADER]
                Observe stream "election/observe" observe [OBSERVE]
                Resign unary "election/resign" resign [RESIGN]
            };
            "varve/space" space
            "varve/history" history
            "varve/load" load
            "varve/move-leader" move_leader_from_any_member
        }
    };
}
