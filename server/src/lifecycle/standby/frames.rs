//! The binary protocol of a node on standby.

use std::io;

use bytes::BytesMut;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use varve_client::tls::Stream;
use varve_protocol::peer::{self, Refusal};
use varve_protocol::{
    Decoder, Empty, ErrorCode, HelloResponse, Request, StatusResponse, WireError,
    encode_connection_error, encode_error, encode_reply, opcode,
};
use varve_types::ResponseHeader;

use crate::VERSION;
use crate::members::StandbyNotice;

/// Request size limit in bytes while the node is on standby, unable to serve. It need not match the
/// configured limit, because larger requests would be refused anyway.
const REQUEST_BYTES: usize = 2 << 20;

/// Answers a client until it disconnects.
pub(super) async fn serve(mut stream: Stream, notice: &StandbyNotice) -> io::Result<()> {
    let mut decoder = Decoder::for_requests(REQUEST_BYTES);
    let mut input = BytesMut::new();
    let mut out = Vec::new();
    loop {
        let frame = match decoder.next_owned(&mut input) {
            Ok(Some(frame)) => frame,
            Ok(None) => {
                stream.write_all(&out).await?;
                stream.flush().await?;
                out.clear();
                if stream.read_buf(&mut input).await? == 0 {
                    return Ok(());
                }
                continue;
            }
            Err(error) => {
                encode_connection_error(&mut out, &WireError::from(&error));
                return say_last(stream, &out).await;
            }
        };
        let opcode = frame.header.opcode;
        let id = frame.header.request_id;
        answer(&mut out, opcode, id, &frame.body, notice);
    }
}

fn answer(out: &mut Vec<u8>, opcode: u8, id: u64, body: &[u8], notice: &StandbyNotice) {
    let header = ResponseHeader {
        cluster_id: notice.cluster_id,
        member_id: notice.member_id,
        ..ResponseHeader::default()
    };
    match Request::decode(opcode, body) {
        Ok(Request::Hello(_)) => {
            let hello = HelloResponse {
                server_version: VERSION.to_owned(),
                cluster_version: VERSION.to_owned(),
                member_name: notice.name.clone(),
                max_request_bytes: REQUEST_BYTES as u64,
            };
            encode_reply(out, opcode::HELLO, id, &header, &hello);
        }
        Ok(Request::Ping(_)) => encode_reply(out, opcode::PING, id, &header, &Empty),
        Ok(Request::Status(_)) => {
            let status = StatusResponse {
                version: VERSION.to_owned(),
                storage_version: VERSION.to_owned(),
                is_learner: notice.damaged_id().is_some(),
                errors: vec![notice.reason()],
                ..StatusResponse::default()
            };
            encode_reply(out, opcode::STATUS, id, &header, &status);
        }
        Ok(_) => {
            let error = WireError::new(ErrorCode::ShuttingDown, notice.reason());
            encode_error(out, opcode, id, &error);
        }
        Err(error) => encode_error(out, opcode, id, &WireError::from(&error)),
    }
}

/// Refuses a connection from another member.
pub(super) async fn refuse(stream: Stream, notice: &StandbyNotice) -> io::Result<()> {
    let mut out = Vec::new();
    peer::encode_refusal(&mut out, &Refusal::Other(notice.reason()));
    say_last(stream, &out).await
}

async fn say_last(mut stream: Stream, out: &[u8]) -> io::Result<()> {
    stream.write_all(out).await?;
    stream.flush().await?;
    crate::net::tls::linger(stream).await;
    Ok(())
}
