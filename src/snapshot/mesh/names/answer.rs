//! What a DNS answer says about the name that was asked for. Pure.
//!
//! Invariant: only the records that lead from the question to its addresses count. Whoever owns the queried name can add others,
//! such as one that gives an allowed name his own address.

use std::net::IpAddr;

use bellwether_core::egress::host_name;
use hickory_proto::op::{Header, Message, MessageType, Query, ResponseCode};
use hickory_proto::rr::{Name, RData, Record, RecordType};
use hickory_proto::serialize::binary::{BinDecodable as _, BinDecoder};

/// Greatest number of names from the question to its addresses. Some CDNs need seven, and resolvers give up at about this many.
const MAX_CHAIN: usize = 16;
/// Number of bytes after which only the last name of a chain is kept. It bounds the size of an entry in the record.
const MAX_TEXT: usize = 512;

/// The addresses of a name.
#[derive(Debug, PartialEq, Eq)]
pub(super) struct Answer {
    /// The name in the question, and then the targets of its CNAMEs. Never empty.
    pub(super) names: Vec<Box<str>>,
    pub(super) addresses: Vec<IpAddr>,
}

impl Answer {
    /// The names in a message that have addresses.
    pub(super) fn all_in(message: &[u8]) -> Vec<Self> {
        let of_question = Self::read(message).map(|answer| vec![answer]);
        of_question
            .or_else(|| Self::of_service(message))
            .unwrap_or_default()
    }

    /// The addresses that come along with SRV records, and that `HAProxy` uses without another query. Only those in the service's own
    /// domain count.
    fn of_service(message: &[u8]) -> Option<Vec<Self>> {
        let (_, question) = read_head(&mut BinDecoder::new(message))?;
        // The name is `_service._protocol.DOMAIN`. Without the underscores, the owner of `a.attacker.com` would speak for `com`.
        let is_service = question.name.iter().take(2).all(|label| label.starts_with(b"_"));
        let domain = question.name.base_name().base_name();
        if question.query_type != RecordType::SRV || !is_service || domain.is_root() {
            return None;
        }
        let records = Message::from_vec(message).ok()?.additionals;
        let in_domain = records.iter().filter(|record| domain.zone_of(&record.name));
        let answers = in_domain.filter_map(|record| {
            Some(Self {
                addresses: vec![record.data.ip_addr()?.to_canonical()],
                names: vec![text(&record.name)?],
            })
        });
        Some(answers.collect())
    }

    /// None for a message without an address. The records before a damaged one count, because a truncated answer may end
    /// anywhere, and musl uses it all the same.
    fn read(message: &[u8]) -> Option<Self> {
        let mut decoder = BinDecoder::new(message);
        let (header, question) = read_head(&mut decoder)?;
        if header.metadata.response_code != ResponseCode::NoError {
            return None;
        }
        let records: Vec<Record> = (0..header.counts.answers)
            .map_while(|_| Record::read(&mut decoder).ok())
            .collect();
        let mut names = Vec::<Box<str>>::new();
        let mut owner = &question.name;
        for _ in 0..MAX_CHAIN {
            let (mut addresses, mut target) = (Vec::new(), None);
            for record in records.iter().filter(|record| record.name == *owner) {
                match &record.data {
                    RData::A(address) => addresses.push(IpAddr::V4(address.0)),
                    RData::AAAA(address) => addresses.push(address.0.to_canonical()),
                    RData::CNAME(name) => target = Some(&name.0),
                    _ => {}
                }
            }
            if !addresses.is_empty() || names.iter().map(|name| name.len()).sum::<usize>() < MAX_TEXT {
                names.extend(text(owner));
            }
            if !addresses.is_empty() {
                return (!names.is_empty()).then_some(Self { names, addresses });
            }
            owner = target?;
        }
        None
    }
}

fn read_head(decoder: &mut BinDecoder<'_>) -> Option<(Header, Query)> {
    let header = Header::read(decoder).ok()?;
    if header.metadata.message_type != MessageType::Response || header.counts.queries != 1 {
        return None;
    }
    Some((header, Query::read(decoder).ok()?))
}

fn text(name: &Name) -> Option<Box<str>> {
    host_name(&name.to_ascii())
}

/// The name that an answer has failed to resolve. Queries for IPv6 do not count, because some servers mishandle only those.
pub(super) fn failed_name(message: &[u8]) -> Option<Box<str>> {
    let (header, question) = read_head(&mut BinDecoder::new(message))?;
    if header.metadata.response_code == ResponseCode::NoError || question.query_type != RecordType::A {
        return None;
    }
    text(&question.name)
}

/// Splits what a name server sends over TCP into its messages, each of which follows its length. It holds less than 64 KiB.
#[derive(Debug, Default)]
pub struct AnswerStream(Vec<u8>);

impl AnswerStream {
    pub(super) fn push(&mut self, bytes: &[u8], mut take: impl FnMut(&[u8])) {
        self.0.extend_from_slice(bytes);
        let mut rest = &self.0[..];
        while let Some((length, after)) = rest.split_first_chunk()
            && let Some((message, after)) = after.split_at_checked(u16::from_be_bytes(*length).into())
        {
            take(message);
            rest = after;
        }
        let taken = self.0.len() - rest.len();
        self.0.drain(..taken);
    }
}

#[cfg(test)]
mod tests {
    use bellwether_core::Prng;
    use hickory_proto::op::OpCode;
    use hickory_proto::rr::rdata::CNAME;

    use super::*;

    /// Each record is an owner with an address or the target of a CNAME.
    fn message(question: &str, records: &[(&str, &str)]) -> Message {
        let name = |text: &str| Name::from_ascii(format!("{text}.")).unwrap();
        let mut message = Message::response(1, OpCode::Query);
        message.add_query(Query::query(name(question), RecordType::A));
        for (owner, value) in records {
            let data = value
                .parse::<IpAddr>()
                .map_or_else(|_| RData::CNAME(CNAME(name(value))), RData::from);
            message.add_answer(Record::from_rdata(name(owner), 5, data));
        }
        message
    }

    fn read(bytes: &[u8]) -> String {
        Answer::read(bytes).map_or_else(String::new, |answer| {
            format!("{} {:?}", answer.names.join(" "), answer.addresses)
        })
    }

    fn chain() -> Vec<u8> {
        let records = [
            ("edge.cdn.test", "192.0.2.1"),
            ("allowed.test", "203.0.113.1"),
            ("www.shop.test", "Edge.cdn.test"),
            ("edge.cdn.test", "2001:db8::1"),
        ];
        message("WWW.shop.test", &records).to_vec().unwrap()
    }

    #[test]
    fn only_the_records_that_the_question_leads_to_count() {
        assert_eq!(
            read(&chain()),
            "www.shop.test edge.cdn.test [192.0.2.1, 2001:db8::1]"
        );
        let unrelated = message("a.test", &[("allowed.test", "203.0.113.1")]);
        let circle = message("a.test", &[("a.test", "b.test"), ("b.test", "a.test")]);
        for message in [unrelated, circle] {
            assert_eq!(read(&message.to_vec().unwrap()), "");
        }
    }

    #[test]
    fn the_addresses_beside_a_service_count_only_within_its_domain() {
        let records = [("a.shop.test", "192.0.2.1"), ("allowed.test", "203.0.113.1")];
        for (question, expected) in [
            ("_api._tcp.shop.test", &["a.shop.test"][..]),
            ("a.shop.test", &[]),
        ] {
            let mut message = message(question, &records);
            message.queries[0].query_type = RecordType::SRV;
            message.additionals = std::mem::take(&mut message.answers);
            let answers = Answer::all_in(&message.to_vec().unwrap());
            let names = Vec::from_iter(answers.iter().map(|answer| &*answer.names[0]));
            assert_eq!(names, expected);
        }
    }

    #[test]
    fn a_truncated_answer_has_its_complete_records() {
        let bytes = chain();
        assert_eq!(
            read(&bytes[..bytes.len() - 1]),
            "www.shop.test edge.cdn.test [192.0.2.1]"
        );
    }

    #[test]
    fn only_an_error_for_ipv4_is_a_failed_lookup() {
        let mut message = message("a.test", &[]);
        assert_eq!(failed_name(&message.to_vec().unwrap()), None);
        message.metadata.response_code = ResponseCode::NXDomain;
        assert_eq!(failed_name(&message.to_vec().unwrap()).as_deref(), Some("a.test"));
        message.queries[0].query_type = RecordType::AAAA;
        assert_eq!(failed_name(&message.to_vec().unwrap()), None);
    }

    #[test]
    fn a_stream_gives_the_same_messages_however_it_is_cut() {
        let message = chain();
        let stream = [&(message.len() as u16).to_be_bytes()[..], &message]
            .concat()
            .repeat(3);
        for size in 1..=stream.len() {
            let (mut answers, mut found) = (AnswerStream::default(), Vec::new());
            for part in stream.chunks(size) {
                answers.push(part, |each| found.push(each.to_vec()));
            }
            assert_eq!(found, vec![message.clone(); 3], "{size}");
        }
    }

    #[test]
    fn damaged_answers_give_only_plain_names() {
        let (mut rng, intact) = (Prng::new(1), chain());
        for _ in 0..5000 {
            let mut bytes = intact.clone();
            for _ in 0..3 {
                bytes[rng.next_u64() as usize % intact.len()] = rng.next_u64() as u8;
            }
            for name in Answer::read(&bytes).into_iter().flat_map(|answer| answer.names) {
                assert_eq!(host_name(&name).as_ref(), Some(&name));
            }
        }
    }
}
