//! Encodes the reply, status and metadata of an `ApproveTicket` call as one `ApproveStream` answer.

use bytes::Bytes;
use tonic::{Response, Status};

use crate::nonce;
use crate::pb::pairing::v1 as pb;
use crate::pb::pairing::v1::approval_answer::Result as PbResult;
use crate::status::{Failure, from_details};

/// Encodes the result of approval `number`: a reply with the nonce for the next proof, or a failure.
pub fn encode_answer(number: u64, outcome: Result<(pb::ApproveTicketReply, Vec<u8>), Failure>) -> pb::ApprovalAnswer {
    let (result, nonce) = match outcome {
        Ok((reply, nonce)) => (PbResult::Reply(reply), Bytes::from(nonce)),
        Err(failure) => (PbResult::Status(Bytes::copy_from_slice(Status::from(failure).details())), Bytes::new()),
    };
    pb::ApprovalAnswer { number, result: Some(result), nonce }
}

/// Decodes an answer into the result that `ApproveTicket` would have returned.
pub fn decode_answer(answer: pb::ApprovalAnswer) -> Result<Response<pb::ApproveTicketReply>, Status> {
    match answer.result {
        Some(PbResult::Reply(reply)) => Ok(nonce::reply(reply, &answer.nonce)),
        Some(PbResult::Status(details)) => Err(from_details(details)),
        None => Err(Status::unknown("approval answer has neither a reply nor a status")),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::pb::session::v1::Tombstone;
    use crate::reason::Reason;
    use crate::status::{retry_after, tombstone};

    #[test]
    fn answer_matches_unary_result() {
        let reply = pb::ApproveTicketReply { receipt: Some(pb::Receipt { seq: 7, ..pb::Receipt::default() }) };
        let result = decode_answer(encode_answer(3, Ok((reply.clone(), vec![1, 2])))).unwrap();
        assert_eq!((nonce::from_reply(result.metadata()), result.into_inner()), (Some(vec![1, 2]), reply));
        for failure in [
            Failure::signed_out(Tombstone { set_version: 7, ..Tombstone::default() }),
            Failure::new(Reason::OutcomeUnknown).after(70),
            nonce::stale(&[9; 24]),
        ] {
            let unary = Status::from(failure.clone());
            let result = decode_answer(encode_answer(3, Err(failure))).unwrap_err();
            assert_eq!(
                (result.code(), result.message(), result.details()),
                (unary.code(), unary.message(), unary.details())
            );
            assert_eq!((Reason::of(&result), retry_after(&result)), (Reason::of(&unary), retry_after(&unary)));
            assert_eq!(
                (tombstone(&result), nonce::from_status(&result)),
                (tombstone(&unary), nonce::from_status(&unary))
            );
        }
    }

    #[test]
    fn malformed_status_decodes_as_unknown() {
        for result in
            [None, Some(PbResult::Status(Bytes::new())), Some(PbResult::Status(Bytes::from_static(&[0xFF; 9])))]
        {
            let status = decode_answer(pb::ApprovalAnswer { number: 0, result, nonce: Bytes::new() }).unwrap_err();
            assert_eq!((status.code(), Reason::of(&status)), (tonic::Code::Unknown, None));
        }
    }
}
