//! The health protocol of gRPC (`grpc.health.v1.Health/Check`). Its messages have one field each, and are read by [`protobuf`].

use http::HeaderMap;

use super::outcome::{CheckOutcome, Checked};
use super::settings::MAX_BODY;
use bellwether_message::grpc::GrpcCode;
use bellwether_message::protobuf::{self, ProtobufValue};
use bellwether_net::Io;
use bellwether_remote::grpc::{Call, GrpcReply};

/// Method that reports whether a service serves. The request has the name of the service in field 1.
pub(crate) const HEALTH: &str = "/grpc.health.v1.Health/Check";

/// Asks whether a service serves; the empty name stands for the whole server.
pub(super) async fn ask(io: Io, host: &str, is_tls: bool, service: &str) -> Checked {
    let question = Call {
        path: HEALTH,
        fields: &HeaderMap::new(),
        message: &protobuf::text(service),
        most: MAX_BODY,
    };
    let reply = question.unary(io, host, is_tls).await;
    match reply
        .map_err(CheckOutcome::from)
        .and_then(|reply| verdict(&reply))
    {
        Ok(outcome) | Err(outcome) => outcome.into(),
    }
}

fn verdict(reply: &GrpcReply) -> Result<CheckOutcome, CheckOutcome> {
    if reply.code != GrpcCode::OK {
        return Err(refused(reply.code));
    }
    // `message HealthCheckResponse { enum ServingStatus { … } ServingStatus status = 1; }`; an absent field is 0.
    match protobuf::find(&reply.message, "/1") {
        Ok(Some(ProtobufValue::Number(1))) => Ok(CheckOutcome::Pass),
        Ok(None | Some(ProtobufValue::Number(0))) => {
            Err(unexpected("it does not know how it is: UNKNOWN".to_owned()))
        }
        Ok(Some(ProtobufValue::Number(2))) => Err(unexpected("NOT_SERVING".to_owned())),
        Ok(Some(ProtobufValue::Number(3))) => Err(unexpected("SERVICE_UNKNOWN".to_owned())),
        Ok(Some(ProtobufValue::Number(other))) => Err(unexpected(format!("serving status {other}"))),
        Ok(Some(ProtobufValue::Part(_) | ProtobufValue::Fixed(_))) | Err(_) => {
            Err(unexpected("the answer is no HealthCheckResponse".to_owned()))
        }
    }
}

fn unexpected(what: String) -> CheckOutcome {
    CheckOutcome::Unexpected(what.into())
}

fn refused(code: GrpcCode) -> CheckOutcome {
    let hint = match code.name() {
        "UNIMPLEMENTED" => ": it does not speak the health protocol",
        "NOT_FOUND" => ": it does not know the service",
        _ => "",
    };
    unexpected(format!("{}{hint}", code.name()))
}

#[cfg(test)]
mod tests {
    use bytes::Bytes;

    use super::*;

    fn reply(code: u8, message: &'static [u8]) -> GrpcReply {
        GrpcReply {
            code: GrpcCode::new(code),
            fields: HeaderMap::new(),
            message: Bytes::from_static(message),
        }
    }

    #[test]
    fn only_serving_passes() {
        assert_eq!(verdict(&reply(0, &[8, 1])), Ok(CheckOutcome::Pass));
        // With a field that we do not know.
        assert_eq!(verdict(&reply(0, &[0x12, 1, 9, 8, 1])), Ok(CheckOutcome::Pass));
        assert!(verdict(&reply(13, &[8, 1])).is_err());
        for other in [&[][..], &[8, 2], &[8, 3], &[8, 4], &[8], &[0x0a, 0]] {
            assert!(verdict(&reply(0, other)).is_err(), "{other:?}");
        }
    }
}
