use varve_types::{Access, Command, PutRequest};

use super::key_set::KeySet;
use super::*;

fn text(text: &str) -> String {
    text.to_owned()
}

fn add_user(name: &str) -> AuthChange {
    AuthChange::AddUser {
        name: text(name),
        password: text("hash"),
    }
}

fn grant_role(user: &str, role: &str) -> AuthChange {
    let user = text(user);
    let role = text(role);
    AuthChange::GrantRole { user, role }
}

fn permission(access: Access, key: &[u8], range_end: &[u8]) -> Permission {
    Permission {
        access,
        key: key.to_vec(),
        range_end: range_end.to_vec(),
    }
}

fn grant(role: &str, access: Access, key: &[u8], range_end: &[u8]) -> AuthChange {
    AuthChange::GrantPermission {
        role: text(role),
        permission: permission(access, key, range_end),
    }
}

/// The users root and u. The role r belongs to u.
fn example() -> Auth {
    let mut auth = Auth::default();
    let add_role = AuthChange::AddRole { name: text("r") };
    let secret = vec![1];
    for change in [
        add_user("root"),
        grant_role("root", "root"),
        add_user("u"),
        add_role,
        grant_role("u", "r"),
        AuthChange::Enable { secret },
    ] {
        auth.change(&change).unwrap();
    }
    auth
}

fn caller(auth: &Auth, name: &str) -> Caller {
    Caller {
        name: text(name),
        since: auth.user(name).map_or(0, |user| user.since),
    }
}

fn check(auth: &Auth, name: &str, need: Need<'_>) -> Result<(), ApiError> {
    let lease_keys: [&[u8]; 3] = [b"a", b"c", b"e"];
    let lease_key = |_, from: &[u8]| {
        let found = lease_keys.iter().find(|key| **key >= from);
        Ok(found.map(|key| key.to_vec()))
    };
    let checked = auth.check(&caller(auth, name), |check| check(need), lease_key);
    checked.map_err(|error| error.api().unwrap())
}

const DENIED: Result<(), ApiError> = Err(ApiError::PermissionDenied);

#[test]
fn permissions_are_checked_only_once_root_exists_and_auth_is_enabled() {
    let mut auth = Auth::default();
    let enable = AuthChange::Enable { secret: vec![1] };
    assert_eq!(auth.change(&enable), Err(ApiError::RootUserMissing));
    auth.change(&add_user("root")).unwrap();
    assert_eq!(auth.change(&enable), Err(ApiError::RootRoleMissing));
    assert_eq!(check(&auth, "", Need::Root), Ok(()));
    auth.change(&grant_role("root", "root")).unwrap();
    auth.change(&enable).unwrap();
    assert_eq!(check(&auth, "", Need::User), Err(ApiError::UserNameEmpty));
    assert_eq!(check(&auth, "root", Need::Root), Ok(()));
    let delete = AuthChange::DeleteUser { name: text("root") };
    assert_eq!(auth.change(&delete), Err(ApiError::InvalidAuthManagement));
    assert_eq!(auth.revision(), 3);
}

#[test]
fn a_password_change_invalidates_sessions() {
    let mut auth = example();
    let session = caller(&auth, "u");
    assert!(auth.identify(&session).is_ok());
    let password = text("other");
    let name = text("u");
    auth.change(&AuthChange::ChangePassword { name, password })
        .unwrap();
    assert_eq!(auth.identify(&session), Err(ApiError::InvalidAuthToken));
    // A user that is created again with the same name is a different user.
    let session = caller(&auth, "u");
    let delete = AuthChange::DeleteUser { name: text("u") };
    auth.change(&delete).unwrap();
    auth.change(&add_user("u")).unwrap();
    assert_eq!(auth.identify(&session), Err(ApiError::InvalidAuthToken));
}

#[test]
fn permissions_on_adjacent_ranges_are_merged() {
    let mut auth = example();
    auth.change(&grant("r", Access::Read, b"a", b"c")).unwrap();
    auth.change(&grant("r", Access::ReadWrite, b"c", b"e"))
        .unwrap();
    let across = KeyRange::Between(b"b", b"d");
    assert_eq!(check(&auth, "u", Need::Read(across)), Ok(()));
    assert_eq!(check(&auth, "u", Need::Write(across)), DENIED);
    assert_eq!(check(&auth, "u", Need::Read(KeyRange::One(b"e"))), DENIED);
    assert_eq!(check(&auth, "u", Need::Read(KeyRange::From(b"d"))), DENIED);
    // The lease has the keys a, c and e.
    assert_eq!(check(&auth, "u", Need::ReadLease(1)), DENIED);
    auth.change(&grant("r", Access::Read, b"e", b"\0")).unwrap();
    assert_eq!(check(&auth, "u", Need::ReadLease(1)), Ok(()));
    assert_eq!(check(&auth, "u", Need::WriteLease(1)), DENIED);
    let role = text("r");
    let key = b"a".to_vec();
    let range_end = b"c".to_vec();
    let revoke = AuthChange::RevokePermission {
        role,
        key,
        range_end,
    };
    auth.change(&revoke).unwrap();
    assert_eq!(auth.change(&revoke), Err(ApiError::PermissionNotGranted));
    assert_eq!(check(&auth, "u", Need::Read(across)), DENIED);
}

#[test]
fn a_put_with_prev_kv_is_denied_to_a_user_with_only_write_permission() {
    let mut auth = example();
    auth.change(&grant("r", Access::Write, b"k", b"")).unwrap();
    let mut put = PutRequest {
        key: b"k",
        ..PutRequest::default()
    };
    let check = |put| {
        let command = Command::Put(put);
        let needs = |check: &mut Check<'_>| command.needs(check);
        let checked = auth.check(&caller(&auth, "u"), needs, |_, _| Ok(None));
        checked.map_err(|error| error.api().unwrap())
    };
    assert_eq!(check(put), Ok(()));
    put.prev_kv = true;
    assert_eq!(check(put), DENIED);
}

#[test]
fn a_key_range_is_permitted_exactly_if_the_union_of_the_permissions_covers_it() {
    let keys: Vec<Vec<u8>> = (b'a'..=b'f').map(|key| vec![key]).collect();
    let mut ends = keys.clone();
    ends.extend([vec![], vec![0]]);
    let mut number = 1_u64;
    let mut pick = |count: usize| {
        number = number
            .wrapping_mul(6_364_136_223_846_793_005)
            .wrapping_add(1);
        (number >> 33) as usize % count
    };
    for _ in 0..3000 {
        let permissions: Vec<_> = (0..4)
            .map(|_| permission(Access::Read, &keys[pick(6)], &ends[pick(8)]))
            .filter(is_valid)
            .collect();
        let set = KeySet::readable(permissions.iter());
        // Also test keys between the granted ones, to find where each interval ends.
        let all = keys.iter().flat_map(|key| {
            let between = [key, &b"\0"[..]].concat();
            [key.clone(), between, [key, &b"x"[..]].concat()]
        });
        let all: Vec<_> = all.collect();
        let is_granted = |key: &[u8]| permissions.iter().any(|one| one.range().contains(key));
        let key = &keys[pick(6)];
        let end = &ends[pick(8)];
        let range = KeyRange::new(key, end);
        let wanted: Vec<_> = all.iter().filter(|key| range.contains(key)).collect();
        let mut expected = wanted.iter().all(|key| is_granted(key));
        if let KeyRange::From(_) = range {
            expected &= is_granted(b"zzz");
        }
        assert_eq!(set.contains(range), expected, "{permissions:?} {range:?}");
    }
}

#[test]
fn users_and_roles_survive_encoding_and_decoding() {
    let mut auth = example();
    auth.change(&grant("r", Access::Read, b"a", b"c")).unwrap();
    let mut bytes = Vec::new();
    auth.encode(&mut bytes);
    assert_eq!(Auth::decode(&bytes), Ok(auth.clone()));
    assert_ne!(auth.hash(), example().hash());
    let mut empty = Vec::new();
    Auth::default().encode(&mut empty);
    assert_eq!(Auth::decode(&empty), Ok(Auth::default()));
    for cut in 0..bytes.len() {
        assert!(Auth::decode(&bytes[..cut]).is_err(), "{cut}");
    }
}

#[test]
fn revoking_all_tokens_leaves_the_passwords_of_other_users_valid() {
    let endings: [fn(&mut Auth); 3] = [
        |auth| {
            let name = text("root");
            let password = text("hash");
            auth.change(&AuthChange::ChangePassword { name, password })
                .unwrap();
            let revision = auth.revision();
            auth.replace_weak_key(&[2; Auth::KEY_BYTES], false);
            assert_eq!(auth.revision(), revision, "etcd counts one change");
        },
        |auth| {
            auth.change_at(ClusterVersion(5), &AuthChange::Disable)
                .unwrap()
        },
        |auth| auth.replace_weak_key(&[2; Auth::KEY_BYTES], true),
    ];
    for end in endings {
        let mut auth = example();
        let user = auth.user("u").unwrap();
        let since = [user.since, Caller::BY_TOKEN | auth.tokens_since(user)];
        let callers = since.map(|since| Caller {
            name: text("u"),
            since,
        });
        let are_known = |auth: &Auth| callers.each_ref().map(|it| auth.identify(it).is_ok());
        assert_eq!(are_known(&auth), [true, true]);
        end(&mut auth);
        assert_eq!(are_known(&auth), [true, false]);
        assert_eq!(auth.hash(), auth.hash_of_encoding());
        let before = auth.clone();
        auth.replace_weak_key(&[3; Auth::KEY_BYTES], true);
        assert_eq!(auth, before, "only a weak key is replaced");
    }
}

#[test]
fn before_cluster_version_5_disabling_auth_does_not_revoke_tokens() {
    let [mut earlier, mut held] = [example(), example()];
    earlier.change(&AuthChange::Disable).unwrap();
    held.change_at(ClusterVersion(4), &AuthChange::Disable)
        .unwrap();
    assert_eq!(held, earlier);
}

/// Returns enabled users and roles of an earlier release, with a user `guest` that has `role`.
fn with_guest(role: &str) -> Auth {
    let mut auth = Auth::default();
    let guest = AuthChange::AddUser {
        name: text(GUEST),
        password: String::new(),
    };
    let secret = vec![1; Auth::KEY_BYTES];
    for change in [
        add_user(ROOT),
        grant_role(ROOT, ROOT),
        AuthChange::AddRole { name: text(role) },
        guest,
        grant_role(GUEST, role),
        AuthChange::Enable { secret },
    ] {
        auth.change_at(ClusterVersion(7), &change).unwrap();
    }
    auth
}

#[test]
fn an_upgrade_keeps_only_the_guests_that_the_v2_api_has_added() {
    for (role, is_open) in [(GUEST, true), ("visitors", false)] {
        let mut auth = with_guest(role);
        assert_eq!(auth.allows_guests(), is_open);
        auth.rise(ClusterVersion(7), ClusterVersion(8));
        // From here on, the role has no meaning.
        let _ = auth.change(&AuthChange::AddRole { name: text(GUEST) });
        auth.change(&grant_role(GUEST, GUEST)).unwrap();
        assert_eq!(auth.allows_guests(), is_open);
        let mut bytes = Vec::new();
        auth.encode(&mut bytes);
        assert_eq!((bytes[0], bytes[bytes.len() - 1]), (2, u8::from(is_open)));
        assert_eq!(Auth::decode(&bytes).unwrap(), auth);
    }
}

#[test]
fn enabling_authentication_admits_no_guests() {
    let mut auth = with_guest(GUEST);
    let secret = vec![2; Auth::KEY_BYTES];
    for change in [AuthChange::Disable, AuthChange::Enable { secret }] {
        auth.change_at(ClusterVersion(8), &change).unwrap();
    }
    assert!(!auth.allows_guests());
}

#[test]
fn the_rise_to_version_8_retires_the_key_that_earlier_backups_contain() {
    let mut auth = with_guest(GUEST);
    auth.rise(ClusterVersion(6), ClusterVersion(7));
    assert!(!auth.has_weak_key());
    auth.rise(ClusterVersion(7), ClusterVersion(8));
    assert!(auth.has_weak_key());
}

#[test]
fn users_with_the_same_roles_share_their_keys_and_keep_them_until_a_role_changes() {
    let mut auth = example();
    let computed = |auth: &Auth| ["u", "v"].map(|name| auth.users[name].keys.is_computed());
    let may_read = |auth: &Auth, name, key| {
        let needs = |check: &mut Check<'_>| check(Need::Read(KeyRange::One(key)));
        auth.check(&caller(auth, name), needs, |_, _| Ok(None))
            .is_ok()
    };
    for change in [
        add_user("v"),
        grant_role("v", "r"),
        grant("r", Access::Read, b"a", b""),
    ] {
        auth.change(&change).unwrap();
    }
    assert_eq!(computed(&auth), [false, false]);
    assert!(may_read(&auth, "u", b"a") && !may_read(&auth, "u", b"b"));
    auth.change(&add_user("w")).unwrap();
    assert_eq!(computed(&auth), [true, true]);
    auth.change(&grant("r", Access::Read, b"b", b"")).unwrap();
    assert!(may_read(&auth, "v", b"b"));
    let revoke = AuthChange::RevokeRole {
        user: text("v"),
        role: text("r"),
    };
    auth.change(&revoke).unwrap();
    assert!(may_read(&auth, "u", b"b") && !may_read(&auth, "v", b"b"));
    auth.change(&AuthChange::DeleteRole { name: text("r") })
        .unwrap();
    assert!(!may_read(&auth, "u", b"b"));
}

#[test]
fn a_request_checks_the_keys_of_each_lease_once() {
    let auth = example();
    let lookups = std::cell::Cell::new(0);
    let needs =
        |check: &mut Check<'_>| (0..100).try_for_each(|put| check(Need::WriteLease(put % 2)));
    let lease_key = |_, _: &[u8]| {
        lookups.update(|count| count + 1);
        Ok(None)
    };
    auth.check(&caller(&auth, "u"), needs, lease_key).unwrap();
    assert_eq!(lookups.get(), 2);
}
