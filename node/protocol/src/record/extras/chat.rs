//! The stored form of a record's [`ChatOp`] and [`ChatRole`]. An erasure, an amendment and an update each have a flag of
//! their own instead of a tag.

use bytes::BytesMut;

use super::{FLAG_AMENDMENT, FLAG_CHAT_OP, FLAG_CHAT_ROLE, FLAG_CHAT_UPDATE, FLAG_ERASURE};
use crate::{
    chat::{
        op::{ChatOp, Notice},
        update::ChatRole,
    },
    codec::{DecodeError, Reader},
    put,
};

pub(super) fn flags(op: &ChatOp) -> u64 {
    match op {
        ChatOp::Amend(_) => FLAG_AMENDMENT,
        ChatOp::Update(_) => FLAG_CHAT_UPDATE,
        ChatOp::Delete(Notice { erasure: Some(_), .. }) => FLAG_CHAT_OP | FLAG_ERASURE,
        _ => FLAG_CHAT_OP,
    }
}

pub(super) fn put(op: Option<&ChatOp>, role: Option<&ChatRole>, out: &mut BytesMut) {
    match op {
        None | Some(ChatOp::Update(_)) => {}
        Some(ChatOp::Amend(check)) => put!(out, *check),
        Some(
            op @ ChatOp::Delete(Notice {
                erasure: Some(erasure),
                ..
            }),
        ) => put!(out, *op, *erasure),
        Some(op) => put!(out, *op),
    }
    if let Some(role) = role {
        put!(out, *role);
    }
    if let Some(ChatOp::Update(update)) = op {
        put!(out, *update);
    }
}

type Parts = (Option<Box<ChatOp>>, Option<Box<ChatRole>>);

pub(super) fn read(all_flags: u64, reader: &mut Reader) -> Result<Parts, DecodeError> {
    let has = |flag| all_flags & flag != 0;
    let mut op = has(FLAG_CHAT_OP).then(|| reader.get("chat action")).transpose()?;
    if has(FLAG_ERASURE)
        && let Some(ChatOp::Delete(notice)) = &mut op
    {
        notice.erasure = Some(reader.get("erasure")?);
    }
    if has(FLAG_AMENDMENT) {
        op = Some(ChatOp::Amend(reader.get("amendment")?));
    }
    let role = has(FLAG_CHAT_ROLE).then(|| reader.get("chat role")).transpose()?;
    if has(FLAG_CHAT_UPDATE) {
        op = Some(ChatOp::Update(reader.get("chat update")?));
    }
    let of_op = all_flags & (FLAG_CHAT_OP | FLAG_ERASURE | FLAG_AMENDMENT | FLAG_CHAT_UPDATE);
    if op.as_ref().map_or(0, flags) != of_op {
        return Err(DecodeError::unknown("record extras", all_flags));
    }
    Ok((op.map(Box::new), role.map(Box::new)))
}
