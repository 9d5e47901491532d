//! Dynamic updates (RFC 2136), signed with TSIG (RFC 8945). A success counts only if its response is signed with the same key.

use hickory_proto::op::{Message, ResponseCode, update_message};
use hickory_proto::rr::rdata::TXT;
use hickory_proto::rr::rdata::tsig::{self, TsigError};
use hickory_proto::rr::{Name, RData, Record, TSigner};

use super::exchange::exchange;
use super::{Change, ChangeError, parse};
use crate::acme::renew::now;
use bellwether_net::tls::{DnsUpdates, TsigAlgorithm};

/// A resolver of the authority that kept the values for a name would miss the one that is added for its wildcard.
const TTL: u32 = 0;
/// Seconds by which the clocks may differ, as RFC 8945 recommends.
const FUDGE: u16 = 300;

/// Adds or removes one value. `name` is in `zone`.
pub(super) async fn send(
    updates: &DnsUpdates,
    change: Change,
    zone: Name,
    name: Name,
    value: &str,
) -> Result<(), ChangeError> {
    let algorithm = match updates.algorithm {
        TsigAlgorithm::Sha256 => tsig::TsigAlgorithm::HmacSha256,
        TsigAlgorithm::Sha384 => tsig::TsigAlgorithm::HmacSha384,
        TsigAlgorithm::Sha512 => tsig::TsigAlgorithm::HmacSha512,
    };
    let signer = TSigner::new(
        updates.key.secret.clone(),
        algorithm,
        parse(&updates.key.id)?,
        FUDGE,
    );
    let signer = signer.map_err(|error| error.to_string())?;
    let what = format!("the update of {name} in the zone {zone}");
    let text = TXT::try_new([value.as_bytes()].into_iter()).map_err(|error| error.to_string())?;
    let records = Record::from_rdata(name, TTL, RData::TXT(text)).into();
    let mut request = match change {
        Change::Add => update_message::append(records, zone, false, false),
        Change::Remove => update_message::delete_by_rdata(records, zone, false),
    };
    let verifier = request.finalize(&signer, now().unsigned_abs());
    let verifier = verifier.map_err(|error| error.to_string())?;
    let server = &updates.server;
    let response = exchange(server, &request).await.map_err(ChangeError::Uncertain)?;
    if response.message.response_code != ResponseCode::NoError {
        let text = format!("{server} has refused {what}: {}", refusal(&response.message));
        return Err(ChangeError::NotMade(text));
    }
    if verifier.is_none_or(|mut verifier| verifier.verify(&response.bytes).is_err()) {
        let text = format!("the response of {server} to {what} is not signed with the key");
        return Err(ChangeError::Uncertain(text));
    }
    Ok(())
}

fn refusal(response: &Message) -> &'static str {
    let error = response.signature().and_then(|signature| signature.data.error);
    match (error, response.response_code) {
        (Some(TsigError::BadSig), _) => "`secret` is not its key (BADSIG)",
        (Some(TsigError::BadKey), _) => {
            "it has no key of this `key_name` and `algorithm` that may make this change (BADKEY)"
        }
        (Some(TsigError::BadTime), _) => "its clock differs from ours by more than 5 minutes (BADTIME)",
        (_, ResponseCode::Refused) => "the key must be allowed to change TXT records of this name (REFUSED)",
        (_, ResponseCode::NotAuth | ResponseCode::NotZone) => {
            "`server` must be the primary of the zone, and allow the key to change it (NOTAUTH)"
        }
        (_, code) => code.to_str(),
    }
}
