//! Idempotency of gRPC methods, from descriptor sets (`protoc --descriptor_set_out`).
//!
//! Only the few fields on the way from a file to `idempotency_level` are read. The file comes from the operator and is still not
//! trusted: [`protobuf`](crate::protobuf) reads it, and the number of methods is limited.
//!
//! FileDescriptorSet { repeated FileDescriptorProto file = 1 } · FileDescriptorProto { string package = 2; repeated
//! ServiceDescriptorProto service = 6 } · ServiceDescriptorProto { string name = 1; repeated MethodDescriptorProto
//! method = 2 } · MethodDescriptorProto { string name = 1; MethodOptions options = 4 } · MethodOptions {
//! IdempotencyLevel idempotency_level = 34 }.

use crate::protobuf::{Fields, NotProtobuf, ProtobufField, ProtobufPart, ProtobufValue};

/// Greatest length of a file in bytes; a longer one is refused.
pub const MAX_FILE: usize = 16 << 20;
/// Greatest number of methods; a file with more is refused.
pub(crate) const MAX_METHODS: usize = 100_000;

/// `google.protobuf.MethodOptions.IdempotencyLevel`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Idempotency {
    /// No promise, or an unknown one.
    Unknown,
    /// The method only reads.
    NoSideEffects,
    /// The method writes, and may be repeated.
    Idempotent,
}

/// Reason why a file is refused.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum DescriptorError {
    /// The file violates the wire format.
    #[error("it is not a descriptor set: byte {0} is not what protobuf would write there")]
    NotProtobuf(usize),
    /// A name is not UTF-8.
    #[error("it is not a descriptor set: a name at byte {0} is not UTF-8")]
    NotText(usize),
    /// The file has no service.
    #[error("it describes no service; make it with `protoc --include_imports --descriptor_set_out=FILE`")]
    NoService,
    /// The file has too many methods.
    #[error("it describes more than {MAX_METHODS} methods")]
    TooManyMethods,
    /// The file is too long.
    #[error("it is longer than 16MiB")]
    TooLong,
}

/// Lists all methods as `package.Service/Method`, with their idempotency.
///
/// # Errors
/// The reason why the file is refused.
pub fn methods(file: &[u8]) -> Result<Vec<(String, Idempotency)>, DescriptorError> {
    if file.len() > MAX_FILE {
        return Err(DescriptorError::TooLong);
    }
    let mut methods = Vec::new();
    for field in Fields::of(file) {
        if let Some(file) = field?.message(1) {
            of_file(file, &mut methods)?;
        }
    }
    if methods.is_empty() {
        return Err(DescriptorError::NoService);
    }
    Ok(methods)
}

fn of_file(file: ProtobufPart<'_>, methods: &mut Vec<(String, Idempotency)>) -> Result<(), DescriptorError> {
    // The package may come after the services.
    let mut package = "";
    for field in file.fields() {
        if let Some(name) = field?.message(2) {
            package = text(name)?;
        }
    }
    for field in file.fields() {
        if let Some(service) = field?.message(6) {
            of_service(package, service, methods)?;
        }
    }
    Ok(())
}

fn of_service(
    package: &str,
    service: ProtobufPart<'_>,
    methods: &mut Vec<(String, Idempotency)>,
) -> Result<(), DescriptorError> {
    let mut name = "";
    for field in service.fields() {
        if let Some(part) = field?.message(1) {
            name = text(part)?;
        }
    }
    for field in service.fields() {
        let Some(method) = field?.message(2) else { continue };
        if methods.len() == MAX_METHODS {
            return Err(DescriptorError::TooManyMethods);
        }
        let (method, idempotency) = of_method(method)?;
        let dot = if package.is_empty() { "" } else { "." };
        methods.push((format!("{package}{dot}{name}/{method}"), idempotency));
    }
    Ok(())
}

fn of_method(method: ProtobufPart<'_>) -> Result<(&str, Idempotency), DescriptorError> {
    let mut name = "";
    let mut level = 0;
    for field in method.fields() {
        let field = field?;
        if let Some(part) = field.message(1) {
            name = text(part)?;
        }
        // Options that occur twice are merged, so the last level counts, as it does within one.
        for option in field.message(4).into_iter().flat_map(ProtobufPart::fields) {
            if let ProtobufField {
                number: 34,
                value: ProtobufValue::Number(number),
            } = option?
            {
                level = number;
            }
        }
    }
    let idempotency = match level {
        1 => Idempotency::NoSideEffects,
        2 => Idempotency::Idempotent,
        _ => Idempotency::Unknown,
    };
    Ok((name, idempotency))
}

fn text(part: ProtobufPart<'_>) -> Result<&str, DescriptorError> {
    std::str::from_utf8(part.bytes).map_err(|_invalid| DescriptorError::NotText(part.at))
}

impl From<NotProtobuf> for DescriptorError {
    fn from(NotProtobuf(at): NotProtobuf) -> Self {
        Self::NotProtobuf(at)
    }
}

#[cfg(any(test, feature = "testing"))]
pub mod testing {
    //! Writes descriptor sets, from the format's description and not from the reader above.

    use crate::protobuf::testing::{number, part};

    /// A file with one service; each method with its level, if it has options.
    pub fn set(package: &str, service: &str, methods: &[(&str, Option<usize>)]) -> Vec<u8> {
        let mut content = part(1, service.as_bytes());
        for (name, level) in methods {
            let mut method = [part(1, name.as_bytes()), part(2, b".shop.v1.Request")].concat();
            if let Some(level) = level {
                method.extend(part(4, &number(34, *level)));
            }
            content.extend(part(2, &method));
        }
        let file = [
            part(1, b"shop.proto"),
            part(2, package.as_bytes()),
            part(6, &content),
            part(12, b"proto3"),
        ];
        part(1, &file.concat())
    }
}

#[cfg(test)]
mod tests {
    use super::testing::set;
    use super::*;
    use crate::protobuf::testing::{number, part};
    use proptest::prelude::*;

    #[test]
    fn the_levels_of_methods_are_found() {
        let methods_of = |file: &[u8]| methods(file).unwrap();
        let shop = set(
            "shop.v1",
            "Cart",
            &[
                ("Get", Some(1)),
                ("Put", Some(2)),
                ("Add", None),
                ("Old", Some(0)),
                ("New", Some(9)),
            ],
        );
        let plain = set("", "Ping", &[("Ping", Some(1))]);
        let found = methods_of(&[shop, plain].concat());
        let expected = [
            ("shop.v1.Cart/Get", Idempotency::NoSideEffects),
            ("shop.v1.Cart/Put", Idempotency::Idempotent),
            ("shop.v1.Cart/Add", Idempotency::Unknown),
            ("shop.v1.Cart/Old", Idempotency::Unknown),
            ("shop.v1.Cart/New", Idempotency::Unknown),
            ("Ping/Ping", Idempotency::NoSideEffects),
        ];
        assert_eq!(found, expected.map(|(name, level)| (name.to_owned(), level)));
    }

    #[test]
    fn order_and_unknown_fields_do_not_matter_and_the_last_level_holds() {
        let options = [
            number(33, 1),
            number(34, 1),
            part(72_295_728, b"\x0a\x01/"),
            number(34, 2),
        ]
        .concat();
        let fixed = [vec![0x0d, 1, 2, 3, 4], vec![0x11, 1, 2, 3, 4, 5, 6, 7, 8]].concat();
        let method = [fixed, part(4, &options), part(1, b"Put")].concat();
        let service = [part(2, &method), part(1, b"Cart")].concat();
        let file = part(1, &[part(6, &service), part(2, b"shop")].concat());
        assert_eq!(
            methods(&file),
            Ok(vec![("shop.Cart/Put".to_owned(), Idempotency::Idempotent)])
        );
    }

    #[test]
    fn a_file_that_is_no_descriptor_set_is_refused_with_the_place() {
        assert_eq!(methods(b""), Err(DescriptorError::NoService));
        assert_eq!(
            methods(&part(1, &part(1, b"a.proto"))),
            Err(DescriptorError::NoService)
        );
        assert_eq!(
            methods(b"\x0a\x05abc"),
            Err(DescriptorError::NotProtobuf(0)),
            "cut off"
        );
        assert_eq!(methods(b"\x0b"), Err(DescriptorError::NotProtobuf(0)), "a group");
        assert_eq!(
            methods(b"\x00\x00"),
            Err(DescriptorError::NotProtobuf(0)),
            "field 0"
        );
        assert_eq!(
            methods(&[0xff; 11]),
            Err(DescriptorError::NotProtobuf(0)),
            "no varint"
        );
        let file = part(1, &part(2, b"\xff"));
        assert_eq!(methods(&file), Err(DescriptorError::NotText(4)));
        let text = "syntax = \"proto3\";\nservice Cart {}\n";
        assert!(methods(text.as_bytes()).is_err(), "the source is not the set");
        assert_eq!(methods(&vec![0; MAX_FILE + 1]), Err(DescriptorError::TooLong));
    }

    #[test]
    fn methods_are_bounded() {
        let method = part(2, &[]);
        let service = part(6, &method.repeat(MAX_METHODS + 1));
        assert_eq!(methods(&part(1, &service)), Err(DescriptorError::TooManyMethods));
    }

    proptest! {
        #[test]
        fn any_bytes_are_answered(bytes in proptest::collection::vec(any::<u8>(), 0..300)) {
            let _answer = methods(&bytes);
        }

        #[test]
        fn a_set_that_is_cut_or_changed_is_answered(
            cut in 0_usize..200, at in 0_usize..200, byte in any::<u8>(),
        ) {
            let mut file = set("shop.v1", "Cart", &[("Get", Some(1)), ("Put", Some(2)), ("Add", None)]);
            if let Some(place) = file.get_mut(at) {
                *place = byte;
            }
            file.truncate(cut);
            let _answer = methods(&file);
        }

        #[test]
        fn what_is_written_is_read(
            package in "([a-z]{1,5}(\\.[a-z]{1,5}){0,2})?", service in "[A-Z][a-z]{0,8}",
            levels in proptest::collection::vec(proptest::option::of(0_usize..4), 1..6),
        ) {
            let names: Vec<String> = (0..levels.len()).map(|at| format!("Method{at}")).collect();
            let written: Vec<(&str, Option<usize>)> =
                names.iter().map(String::as_str).zip(levels.iter().copied()).collect();
            let found = methods(&set(&package, &service, &written)).unwrap();
            for ((name, level), (found, idempotency)) in written.iter().zip(&found) {
                let whole = format!("{package}.{service}/{name}");
                prop_assert_eq!(found, whole.trim_start_matches('.'));
                let expected = match level {
                    Some(1) => Idempotency::NoSideEffects,
                    Some(2) => Idempotency::Idempotent,
                    _ => Idempotency::Unknown,
                };
                prop_assert_eq!(*idempotency, expected);
            }
            prop_assert_eq!(found.len(), written.len());
        }
    }
}
