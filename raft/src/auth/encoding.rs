//! The bytes of users and roles in the store.

use std::collections::BTreeSet;

use sha1::{Digest, Sha1};
use varve_types::fields::Field;
use varve_types::{DecodeError, Permission, Reader, put_bytes, put_count};

use super::{Auth, Role, User};

const FORMAT: u8 = 1;
/// The format with a last byte that says whether guests are allowed.
const GUESTS_FORMAT: u8 = 2;

impl Auth {
    /// Appends the encoding: `[u8 format = 1][u8 enabled][u64 revision][secret]`, then the users as
    /// `[u32 count]` and for each `[name][password][u64 since][u32 count, roles]`, then the roles as
    /// `[u32 count]` and for each `[name][u32 count, permissions]`. Texts have a `u32` length.
    /// Format 2 appends `[u8 guests are allowed]`.
    pub(crate) fn encode(&self, out: &mut Vec<u8>) {
        let format = self.is_open_to_guests.map_or(FORMAT, |_| GUESTS_FORMAT);
        out.extend_from_slice(&[format, u8::from(self.is_enabled)]);
        out.extend_from_slice(&self.revision.to_le_bytes());
        put_bytes(out, &self.secret);
        put_count(out, self.users.len());
        for (name, user) in &self.users {
            put_bytes(out, name.as_bytes());
            put_bytes(out, user.password.as_bytes());
            out.extend_from_slice(&user.since.to_le_bytes());
            put_count(out, user.roles.len());
            for role in &user.roles {
                put_bytes(out, role.as_bytes());
            }
        }
        put_count(out, self.roles.len());
        for (name, role) in &self.roles {
            put_bytes(out, name.as_bytes());
            put_count(out, role.len());
            role.iter().for_each(|permission| permission.encode(out));
        }
        out.extend(self.is_open_to_guests.map(u8::from));
    }

    /// Decodes the whole of `bytes`.
    pub(crate) fn decode(bytes: &[u8]) -> Result<Self, DecodeError> {
        let mut reader = Reader::new(bytes);
        let format = reader.u8("format of the users")?;
        if ![FORMAT, GUESTS_FORMAT].contains(&format) {
            return Err(reader.error("format of the users"));
        }
        let mut auth = Self {
            is_enabled: reader.u8("whether users are checked")? != 0,
            revision: reader.u64("revision of the users")?,
            secret: reader.bytes("secret")?.to_vec(),
            ..Self::default()
        };
        for _ in 0..reader.count(20, "user count")? {
            let name = reader.string("user")?.to_owned();
            let user = User {
                password: reader.string("password")?.to_owned(),
                since: reader.u64("revision of a password")?,
                roles: BTreeSet::from_iter(Vec::<String>::decode_field(&mut reader, "role")?),
                ..User::default()
            };
            auth.users.insert(name, user);
        }
        for _ in 0..reader.count(8, "role count")? {
            let name = reader.string("role")?.to_owned();
            let permissions = reader.count(9, "permission count")?;
            let permissions = (0..permissions).map(|_| Permission::decode(&mut reader));
            let role = permissions.collect::<Result<Role, _>>()?;
            auth.roles.insert(name, role);
        }
        if format == GUESTS_FORMAT {
            auth.is_open_to_guests = Some(reader.u8("whether guests are allowed")? != 0);
        }
        reader.finish()?;
        auth.reset_keys(|_, _| true);
        auth.hash = auth.hash_of_encoding();
        Ok(auth)
    }

    pub(super) fn hash_of_encoding(&self) -> u128 {
        let mut bytes = Vec::new();
        self.encode(&mut bytes);
        let mut hash = [0; 16];
        hash.copy_from_slice(&Sha1::digest(&bytes)[..16]);
        u128::from_le_bytes(hash)
    }
}
