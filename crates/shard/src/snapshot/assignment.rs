//! The end of the section of an exclusive group. Only version 2 has such groups.
//!
//! | field | bytes | meaning, unit | guards against |
//! |---|---|---|---|
//! | membership_epoch, assignment_epoch | 2 × 4 | see [`Assignment`] | |
//! | last_ownership_epoch | 8 | of the latest ownership | an old notice taken for a current one |
//! | owner | 8 | for each partition: the member; 0 for none, and the next two fields are then absent | two owners (P5) |
//! | epoch | 8 | of the ownership | as above |
//! | ends_at | 8 | end of the revocation, lease time, ms, plus 1; 0 if it is not revoked | a partition that never moves |
//! | cursor | 2 | for each member: the partition that it tries first, plus 1; 0 before its first lease | replicas that deliver differently |

use super::SnapshotError;
use super::section::{Body, NUMBER_MAX};
use crate::state::assignment::{Assignment, Ownership};
use bytes::{BufMut, BytesMut};
use mortarmq_types::{LeaseTime, MemberId};

pub(super) fn put<'a>(out: &mut BytesMut, assignment: &Assignment, members: impl Iterator<Item = &'a MemberId>) {
    out.put_u32(assignment.membership_epoch);
    out.put_u32(assignment.assignment_epoch);
    out.put_u64(assignment.last_ownership_epoch);
    for owner in &assignment.owners {
        out.put_u64(owner.map_or(0, |owner| owner.member.get()));
        if let Some(owner) = owner {
            out.put_u64(owner.epoch);
            out.put_u64(owner.ends_at.map_or(0, |time| time.get().saturating_add(1)));
        }
    }
    for member in members {
        let cursor = assignment.cursors.get(member).map_or(0, |cursor| cursor + 1);
        out.put_u16(u16::try_from(cursor).expect("at most 1024 partitions"));
    }
}

pub(super) fn take<'a>(
    body: &mut Body,
    partitions: usize,
    members: impl Iterator<Item = &'a MemberId>,
) -> Result<Assignment, SnapshotError> {
    let mut assignment = Assignment {
        membership_epoch: body.u32()?,
        assignment_epoch: body.u32()?,
        last_ownership_epoch: body.u64_in("last_ownership_epoch", 0, NUMBER_MAX)?,
        ..Assignment::default()
    };
    for _ in 0..partitions {
        assignment.owners.push(match MemberId::new(body.u64()?) {
            MemberId::ZERO => None,
            member => {
                Some(Ownership { member, epoch: body.u64()?, ends_at: body.u64()?.checked_sub(1).map(LeaseTime::new) })
            }
        });
    }
    for member in members {
        match usize::from(body.u16()?) {
            0 => {}
            found if found > partitions => return Err(body.wrong("cursor", found as u64)),
            found => _ = assignment.cursors.insert(*member, found - 1),
        }
    }
    Ok(assignment)
}
