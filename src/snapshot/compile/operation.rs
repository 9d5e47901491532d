//! Rules that tell reads from writes on a route.

use super::CompileContext;
use super::sharing::{OperationKey, once};
use bellwether_config::Sp;
use bellwether_config::leader::Preset;
use bellwether_config::policy::{self as written, OperationKind, SqlHttp};
use bellwether_config::route::Route;
use bellwether_config::units::FilePath;
use bellwether_message::operation::descriptors::{self, MAX_FILE};
use bellwether_message::operation::{
    ContentRule, GrpcMethods, Idempotency, JsonField, NameSet, Operation, Rules,
};
use std::hash::Hash as _;
use std::sync::Arc;

/// Compiles the rules, and reports problems with a descriptor set. If the configuration has no rule about content, the
/// one of the upstream system applies, `by_system`, because it is more exact than the method.
pub(crate) fn rules(
    written: &written::Operation,
    by_system: Option<ContentRule>,
    cx: &mut CompileContext<'_>,
) -> Arc<Rules> {
    let fixed = match written.kind.value {
        OperationKind::Auto => None,
        OperationKind::Read => Some(Operation::Read),
        OperationKind::Write => Some(Operation::Write),
    };
    let client_may_weaken = written.client_may_weaken.value;
    let key = OperationKey {
        rules: [
            written.grpc.as_ref().map(|rule| rule.span),
            written.graphql.as_ref().map(|rule| rule.span),
            written.jsonrpc.as_ref().map(|rule| rule.span),
            written.json.as_ref().map(|rule| rule.span),
            written.sql_http.as_ref().map(|rule| rule.span),
        ],
        kind: written.kind.value,
        client_may_weaken,
        has_system_rule: by_system.is_some(),
    };
    once(
        cx,
        |shared| &mut shared.operation_rules,
        key,
        |cx| {
            let rules = Rules {
                fixed,
                client_may_weaken,
                grpc: written.grpc.as_ref().map(|grpc| methods(grpc, cx)),
                content: content(written).or(by_system),
            };
            cx.shared.operations.share(rules)
        },
    )
}

/// Rule about content that follows from the system behind a route.
pub(crate) fn by_system(route: &Route, cx: &CompileContext<'_>) -> Option<ContentRule> {
    let mut names = route.cluster_names();
    let is_webdis = names.any(|name| {
        let cluster = cx
            .clusters
            .get(name.as_str())
            .and_then(|id| cx.written_cluster(*id));
        let leader = cluster.and_then(|(_, cluster)| cluster.leader.value.as_ref());
        let preset = leader.and_then(|leader| leader.preset.as_ref());
        preset.is_some_and(|preset| preset.value == Preset::Webdis)
    });
    is_webdis.then_some(ContentRule::Webdis)
}

/// Rule about content. The check of the configuration ensures that there is at most one.
fn content(written: &written::Operation) -> Option<ContentRule> {
    let names = |list: &[Sp<String>]| NameSet::new(list.iter().map(|name| name.value.as_str()));
    if let Some(graphql) = &written.graphql {
        return Some(ContentRule::GraphQl(names(&graphql.persisted_reads)));
    }
    if let Some(jsonrpc) = &written.jsonrpc {
        return Some(ContentRule::JsonRpc(names(&jsonrpc.read_methods)));
    }
    if let Some(json) = &written.json {
        let equals = json.equals.iter().map(|value| value.0.as_str());
        return Some(ContentRule::Json(JsonField::new(&json.path.0, equals)));
    }
    let interface = written.sql_http.as_ref()?;
    Some(match interface.value {
        SqlHttp::Rqlite => ContentRule::Rqlite,
    })
}

/// Methods from the lists, then those of the descriptor set.
fn methods(written: &written::OperationGrpc, cx: &mut CompileContext<'_>) -> GrpcMethods {
    let mut methods = GrpcMethods::default();
    for method in written.read_methods.iter() {
        methods.add(&method.0, Idempotency::NoSideEffects);
    }
    for method in written.idempotent_methods.iter() {
        methods.add(&method.0, Idempotency::Idempotent);
    }
    if let Some(file) = &written.descriptor_set {
        methods.add_described(described(file, cx));
    }
    methods
}

fn described(file: &Sp<FilePath>, cx: &mut CompileContext<'_>) -> Vec<(String, Idempotency)> {
    let known = cx.shared.descriptor_sets.get(&file.path).cloned();
    let bytes = match known.map_or_else(|| read(&file.path).map(bytes::Bytes::from), Ok) {
        Ok(bytes) => bytes,
        Err(why) => {
            let message = format!("the file `{}` cannot be used", file.written);
            cx.error("E0601", message, file.span, why.to_string());
            return Vec::new();
        }
    };
    bytes.hash(&mut cx.contents);
    cx.shared.descriptor_sets.insert(file.path.clone(), bytes.clone());
    match descriptors::methods(&bytes) {
        Ok(methods) => methods,
        Err(why) => {
            let message = format!("`{}` is not a descriptor set that can be used", file.written);
            cx.error("E0611", message, file.span, why.to_string());
            Vec::new()
        }
    }
}

/// Reads a descriptor set up to its maximum size and one byte more, which shows that it is too long.
fn read(path: &std::path::Path) -> std::io::Result<Vec<u8>> {
    use std::io::Read as _;
    let most = u64::try_from(MAX_FILE).unwrap_or(u64::MAX).saturating_add(1);
    let mut bytes = Vec::new();
    std::fs::File::open(path)?.take(most).read_to_end(&mut bytes)?;
    Ok(bytes)
}
