//! The other items that the docs of 0.5.0 promise.

mod store {
    use varve_engine::backend::{
        CheckReport, Compression, Damage, ScrubStats, Stats, Sums, ValueStats,
    };
    use varve_engine::db::{
        Db, DbError, Entries, Iter, Keys, Kv, KvSnapshot, Options, Pending, Result, Table,
        Transaction, WriteBatch, Written,
    };
    use varve_engine::disk::{Disk, DiskError, seccomp::avoid_fatal_calls, sigbus::install};
    use varve_engine::mvcc::{CommandResponse, Limits, MvccError, MvccReport, View};
    use varve_engine::types::{
        Command, DeleteRangeResponse, RangeResponse, TxnRequest, TxnResponse,
    };
    use varve_engine::wal::{WalConfig, WalError, WalStats};
    use varve_engine::{ApiError, Event, EventKind, KeyRange, KeyValue};

    fn methods() {
        let _ = (
            Db::txn,
            Db::compact,
            Db::apply,
            Db::write,
            Db::submit,
            Db::view,
            Db::range,
            Db::revision,
            Db::checkpoint,
            Db::vacuum,
            Db::stats,
            Db::value_stats,
            Db::damage,
            Db::scrub_stats,
            Db::wal_stats,
            Db::path,
            Db::check,
            Db::close,
        );
        let _ = (DbError::is_no_space, DbError::api);
        let _ = (Iter::view,);
        let _ = (Keys::as_range,);
        let _ = (
            Kv::begin_write,
            Kv::write,
            Kv::submit,
            Kv::snapshot,
            Kv::iter,
            Kv::checkpoint,
            Kv::vacuum,
            Kv::stats,
            Kv::value_stats,
            Kv::wal_stats,
            Kv::path,
            Kv::check,
            Kv::close,
        );
        let _ = (
            KvSnapshot::open_table,
            KvSnapshot::list_tables,
            KvSnapshot::iter,
            KvSnapshot::len,
            KvSnapshot::is_empty,
            KvSnapshot::first,
            KvSnapshot::last,
        );
        let _ = (Pending::<()>::wait, Pending::<()>::is_done);
        let _ = (
            Table::iter,
            Table::len,
            Table::is_empty,
            Table::first,
            Table::last,
            Table::pop_first,
            Table::pop_last,
        );
        let _ = (
            Transaction::open_table,
            Transaction::commit,
            Transaction::commit_unsynced,
        );
        let _ = (
            WriteBatch::new,
            WriteBatch::len,
            WriteBatch::is_empty,
            WriteBatch::bytes,
            WriteBatch::clear,
        );
    }

    fn generic_methods(disk: &std::sync::Arc<dyn Disk>, db: Db, kv: Kv, table: &mut Table) {
        let _ = Db::open_read_only("store", Options::default());
        let _ = Db::open_on(disk, "store", Options::default());
        let _ = Kv::open_on(disk, "store", Options::default());
        let _ = (
            db.delete_range("a".."b"),
            db.iter_backward("a".., 0),
            db.backup("backup"),
        );
        let _ = (kv.delete_range("a".."b"), kv.range(Keys::prefix("a")));
        let _ = (
            table.delete_range("a".."b"),
            table.retain(|_, _| true),
            table.range("a"..),
        );
        let _ = WriteBatch::new().delete_range("a".."b");
    }

    fn methods_with_keys(db: Db, kv: Kv, table: &mut Table, batch: &mut WriteBatch, key: &[u8]) {
        let _ = (
            db.put(key, key),
            db.delete(key),
            db.get(key),
            db.get_at(key, 1),
        );
        let _ = (kv.put(key, key), kv.delete(key), kv.get(key));
        let _ = kv.snapshot().unwrap().get(key);
        let _ = (table.put(key, key), table.delete(key), table.get(key));
        let _ = (batch.put(key, key), batch.delete(key));
        let _ = (batch.put_in("", key, key), batch.delete_in("", key));
    }

    fn options(it: Options) {
        let _ = (
            it.engine,
            it.backend.btree,
            it.backend.compression,
            it.wal_dir,
            it.wal,
        );
        let _ = (
            it.checkpoint_log_bytes,
            it.max_log_bytes,
            it.max_in_flight_bytes,
        );
        let _ = (it.scrub_interval, it.limits);
    }
}

mod engine {
    use varve_engine::backend::conformance::{Suite, check_database, check_engine};
    use varve_engine::backend::{
        Applied, Backend, BackendError, Batch, Database, MAX_TREES, Options, Read, Settings,
        Snapshot, TreeId, Wrapped, names, open, register, register_with_settings,
    };
    use varve_power::check_engine as check_power_losses;
    use varve_types::MAX_STORED_KEY_BYTES;
}

mod client {
    use varve_client::{
        Access, Answer, AuthChange, Client, ClientConfig, ClientError, CompactionRequest,
        ConnectionError, Credentials, DeleteRangeRequest, Election, Endpoint, Event, KeyValue,
        Leaders, Leadership, Lock, Permission, PutRequest, RangeRequest, RawConnection, Request,
        Session, Snapshot, SnapshotBase, TxnRequest, Watch, WatchRequest, WatchUpdate, protocol,
        tls::ClientTls, types,
    };

    fn methods() {
        let _ = (
            Client::authenticate,
            Client::auth_status,
            Client::change_auth,
            Client::users,
            Client::user_roles,
            Client::roles,
            Client::role,
            Client::expecting_a_node,
            Client::config,
            Client::sync,
            Client::range,
            Client::get,
            Client::put,
            Client::delete_range,
            Client::txn,
            Client::compact,
            Client::lease_grant,
            Client::lease_revoke,
            Client::lease_keep_alive,
            Client::lease_time_to_live,
            Client::lease_list,
            Client::member_list,
            Client::member_add,
            Client::member_remove,
            Client::member_update,
            Client::member_promote,
            Client::alarm_list,
            Client::alarm_disarm,
            Client::move_leader,
            Client::status,
            Client::space,
            Client::defragment,
            Client::hash_kv,
            Client::snapshot,
            Client::snapshot_since,
            Client::hello,
            Client::watch,
            Client::watch_progress,
            Client::history,
            Client::revision_at,
        );
        let _ = (ClientError::api, ClientError::compact_revision);
        let _ = (Election::leader, Election::observe);
        let _ = (Leaders::next,);
        let _ = (
            Leadership::token,
            Leadership::key,
            Leadership::session,
            Leadership::resign,
        );
        let _ = (Lock::token, Lock::key, Lock::session, Lock::release);
        let _ = (
            Session::open,
            Session::lease,
            Session::is_lost,
            Session::lost,
            Session::close,
        );
        let _ = (Snapshot::reopen_since, Snapshot::next);
        let _ = (Watch::next, Watch::opened, Watch::last_header);
    }
}

mod node {
    use varve::config::{Config, load};
    use varve::lifecycle::node::RunningNode;
    use varve::service::{Gate, Service};
    use varve::{api, client_port};

    fn methods() {
        let _ = (
            RunningNode::handle,
            RunningNode::service,
            RunningNode::stop,
            RunningNode::start,
            RunningNode::start_again,
            RunningNode::publish,
            RunningNode::promoted,
            RunningNode::failed,
            RunningNode::task_panicked,
            RunningNode::damaged,
            RunningNode::removed,
            RunningNode::returned_too_late,
        );
    }
}

mod member {
    use varve_raft::{Config, Node, NodeHandle, Responder, Transport};

    fn methods() {
        let _ = (Node::start, Node::handle, Node::shutdown);
        let _ = (NodeHandle::propose, NodeHandle::read, NodeHandle::change);
    }
}
