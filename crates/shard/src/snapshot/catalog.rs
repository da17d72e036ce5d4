//! The catalog section of a snapshot: owners, schemas and users. Version 1 lacks it.
//!
//! | field | bytes | meaning | guards against |
//! |---|---|---|---|
//! | listings | n | one per topic, ordered by name | a listing without a topic |
//! | owner | 2 + n | empty for none | |
//! | schema count, schemas | 8, each 8 + n | JSON documents, oldest first | more schemas than the limits allow |
//! | user count | 8 | number of users, which follow in order of their names | a duplicate user |
//! | name, hash, grants | 3 × (2 + n) | see [`StoredUser`] | |
//! | created_at, updated_at | 8, 8 | wall clock, ms since 1970, for display | |
//!
//! Only if a topic has a [`Rewind`], these follow for each listing:
//!
//! | field | bytes | meaning | guards against |
//! |---|---|---|---|
//! | count | 8 | number of rewinds, which follow oldest first | |
//! | salt, partition count, last sequences | 4, 8, n × 8 | | a job id that is used again |

use super::SnapshotError;
use super::section::{Body, put_text};
use crate::catalog::{Catalog, Listing, StoredUser, USERS_MAX};
use crate::lineage::Rewind;
use crate::state::quota::Quota;
use bytes::{BufMut, BytesMut};
use mortarmq_types::{Seq, WallTime};

pub(super) fn put(out: &mut BytesMut, catalog: &Catalog) {
    for (_, listing) in catalog.topics() {
        put_text(out, listing.owner.as_deref().unwrap_or_default());
        out.put_u64(listing.schemas.len() as u64);
        for schema in &listing.schemas {
            out.put_u64(schema.len() as u64);
            out.put_slice(schema.as_bytes());
        }
    }
    out.put_u64(catalog.users().len() as u64);
    for (name, user) in catalog.users() {
        [name, &user.hash, &user.grants].into_iter().for_each(|text| put_text(out, text));
        out.put_u64(user.created_at.get());
        out.put_u64(user.updated_at.get());
    }

    if catalog.topics().any(|(_, listing)| !listing.rewinds.is_empty()) {
        catalog.topics().for_each(|(_, listing)| put_rewinds(out, &listing.rewinds));
    }
}

fn put_rewinds(out: &mut BytesMut, rewinds: &[Rewind]) {
    out.put_u64(rewinds.len() as u64);
    for Rewind { salt, last_seqs } in rewinds {
        out.put_u32(*salt);
        out.put_u64(last_seqs.len() as u64);
        last_seqs.iter().for_each(|seq| out.put_u64(seq.get()));
    }
}

/// Fills in a catalog that lists the topics, but has no owners, schemas or users yet.
pub(super) fn take(body: &mut Body, catalog: &mut Catalog) -> Result<(), SnapshotError> {
    for (name, bare) in catalog.clone().topics() {
        let owner = Some(body.text("owner")?).filter(|owner| !owner.is_empty());
        let mut listing = Listing { id: bare.id, owner, ..Listing::default() };
        for _ in 0..body.count("schemas", 9)? {
            let document = body.long_text("schema")?;
            let total = catalog.schema_bytes + document.len();
            if document.is_empty() || listing.check_schema_room(&document).and(Quota::SchemaBytes.check(total)).is_err()
            {
                return Err(body.wrong("schema", document.len() as u64));
            }
            listing.schemas.push(document.into());
            catalog.list(name.clone(), listing.clone());
        }
        catalog.list(name.clone(), listing);
    }
    let mut previous = None;
    for _ in 0..body.u64_in("users", 0, USERS_MAX as u64)? {
        let name = body.text("user")?;
        if previous.replace(name.clone()).is_some_and(|previous| previous >= name) {
            return Err(body.wrong("user", name.len() as u64));
        }
        let (hash, grants) = (body.text("hash")?, body.text("grants")?);
        let (created_at, updated_at) = (WallTime::new(body.u64()?), WallTime::new(body.u64()?));
        catalog.set_user(name, Some(StoredUser { hash, grants, created_at, updated_at }));
    }
    if body.is_empty() { Ok(()) } else { take_rewinds(body, catalog) }
}

fn take_rewinds(body: &mut Body, catalog: &mut Catalog) -> Result<(), SnapshotError> {
    let mut total = 0;
    for (name, bare) in catalog.clone().topics() {
        let mut listing = Listing::clone(bare);
        for _ in 0..body.count("rewinds", 12)? {
            let salt = body.u32()?;
            let last_seqs = (0..body.count("partitions", 8)?).map(|_| body.u64().map(Seq::new));
            listing.rewinds.push(Rewind { salt, last_seqs: last_seqs.collect::<Result<_, _>>()? });
        }
        total += listing.rewinds.len();
        catalog.list(name.clone(), listing);
    }
    if total == 0 { Err(body.wrong("rewinds", 0)) } else { Ok(()) }
}
