//! Checks of transactions: every chain can be undone, and every value exists before it is needed.

use std::time::Duration;

use bellwether_consistency::transaction::Verb;
use bellwether_consistency::transaction::placeholder::{self, REQUEST, TextPart};

use super::{Alternatives, cluster_exists, headers, transaction_risks, undefined};
use crate::diagnostic::{Diagnostic, Diagnostics, Span};
use crate::effective::Effective;
use crate::json::JsonPart;
use crate::route::Route;
use crate::table::{Lower as _, ShownValue, clip};
use crate::transaction::{FORWARDING_KEYS, StepRequest, Transaction, TransactionStep};
use crate::{Advice, Config, Sp, advice};

const MAX_STEPS: usize = 16;
const MAX_DEADLINE: Duration = Duration::from_secs(3600);

/// Checks the store and all transactions. `top_keys` includes keys whose values could not be read.
pub(super) fn check(
    config: &Config,
    effective: &Effective,
    top_keys: &[std::rc::Rc<str>],
    out: &mut Diagnostics,
) {
    store(config, out);
    for (route, policy) in config.routes.iter().zip(&effective.policies) {
        let Some(transaction) = &route.transaction else {
            continue;
        };
        // A step that could not be read would seem to be missing.
        let is_complete = !out.has_errors_within(transaction.span);
        if !top_keys.iter().any(|key| &**key == "transactions") {
            out.push(
                Diagnostic::error("E0511", "a transaction needs a store, and there is none")
                    .at(transaction.key, "no `transactions:` in this configuration")
                    .help(advice!(
                        "add for example "
                        Add("transactions: {{ file: /var/lib/bellwether/transactions.db }}")
                    )),
            );
        }
        forwarding_keys(route, out);
        if !is_complete {
            continue;
        }
        whole(transaction, out);
        for (index, step) in transaction.steps.iter().enumerate() {
            cluster_exists(
                config,
                &format!("step `{}`", step.name.value),
                "sends to",
                &step.cluster,
                out,
            );
            StepCheck {
                transaction,
                index,
                step,
                out,
            }
            .run();
        }
        if !out.has_errors_within(route.span) {
            transaction_risks::check(route, policy, transaction.key, transaction, out);
        }
    }
}

fn store(config: &Config, out: &mut Diagnostics) {
    let Some(store) = &config.transactions else { return };
    let written = [
        store.file.as_ref().map(|field| field.key),
        store.postgres.as_ref().map(|field| field.key),
    ];
    let choice = Alternatives {
        what: "store of transactions",
        plural: "databases",
        keys: &["file", "postgres"],
        written: &written,
    };
    choice.exactly_one(store.span, out);
    if let (Some(file), Some(_)) = (&store.file, &config.fleet.value) {
        out.push(
            Diagnostic::warning(
                "W0503",
                "the other proxies of the fleet cannot see the idempotency keys in this file",
            )
            .at(
                file.key,
                "a request that is repeated at another proxy is executed again",
            )
            .help("use `postgres` in place of `file`"),
        );
    }
}

fn forwarding_keys(route: &Route, out: &mut Diagnostics) {
    let ShownValue::Map(rows) = route.show() else {
        return;
    };
    for (key, _, span) in rows {
        if span.is_written() && FORWARDING_KEYS.contains(&key.as_str()) {
            let at = clip(out, span);
            out.push(
                Diagnostic::error("E0209", format!("`{key}` does not apply to a transaction"))
                    .at(at, "this applies only to routes that forward requests")
                    .help(advice!(
                        "remove " RemoveMarked("it")
                        "; the requests of steps have `timeout`, `repeat` and `headers`"
                    )),
            );
        }
    }
}

fn whole(transaction: &Transaction, out: &mut Diagnostics) {
    let steps = &transaction.steps;
    if !(1..=MAX_STEPS).contains(&steps.len()) {
        let message = format!("a transaction cannot have {} steps", steps.len());
        let mut problem = Diagnostic::error("E0312", message).at(
            steps.key,
            advice!("write " Bound("1") " to " Bound("{MAX_STEPS}")),
        );
        if steps.is_empty() {
            problem = problem.help(advice!(
                "write for example " Set("steps: [{{ name: order, cluster: app, do: POST /orders }}]")
            ));
        }
        out.push(problem);
    }
    if transaction.deadline.value > MAX_DEADLINE {
        out.push(
            Diagnostic::error("E0312", "`deadline` is too long")
                .at(transaction.deadline.span, advice!("write at most " Bound("1h"))),
        );
    }
    if transaction.repeat_for.is_written() && transaction.repeat_for.value < transaction.deadline.value {
        out.push(
            Diagnostic::error("E0312", "`repeat_for` is shorter than `deadline`")
                .at(
                    transaction.repeat_for.span,
                    "a `do` is repeated until the deadline",
                )
                .help(advice!("remove " RemoveMarked("it") ", or shorten `deadline` too")),
        );
    }
    if let Some(answer) = &transaction.answer {
        responding_step(transaction, answer, answer.span, out);
    }
    for name in transaction.pass.iter().flat_map(|names| names.iter()) {
        headers::of_step(
            &Sp {
                value: name.value.to_string(),
                span: name.span,
                key: name.key,
            },
            out,
        );
    }
}

/// Index of the step with this name, which must have a `do`.
fn responding_step(transaction: &Transaction, name: &str, at: Span, out: &mut Diagnostics) -> Option<usize> {
    let steps = || {
        transaction
            .steps
            .iter()
            .enumerate()
            .filter(|(_, step)| step.action.is_some())
    };
    let found = steps().find(|(_, step)| step.name.value == name);
    if found.is_none() {
        let known: Vec<&str> = steps().map(|(_, step)| step.name.as_str()).collect();
        undefined(
            "E0407",
            format!("there is no step `{name}` with a `do`"),
            at,
            "such steps",
            name,
            &known,
            out,
        );
    }
    found.map(|(index, _)| index)
}

struct StepCheck<'a> {
    transaction: &'a Transaction,
    index: usize,
    step: &'a TransactionStep,
    out: &'a mut Diagnostics,
}

impl StepCheck<'_> {
    fn run(&mut self) {
        self.name();
        self.verbs();
        for (verb, request) in Verb::ALL.into_iter().zip(self.step.requests()) {
            if let Some(request) = request {
                self.request(verb, request);
            }
        }
    }

    fn error(&mut self, code: &'static str, message: impl Into<String>, at: Span, label: impl Into<Advice>) {
        self.out.push(Diagnostic::error(code, message).at(at, label));
    }

    fn name(&mut self) {
        let name = &self.step.name;
        if !placeholder::is_name(name) || name.value == REQUEST {
            let label = "write up to 64 letters, digits, `_` and `-`; `request` is reserved";
            self.error(
                "E0305",
                format!("a step cannot be called `{}`", name.value),
                name.span,
                label,
            );
        }
        let mut earlier = self.transaction.steps[..self.index].iter();
        if let Some(first) = earlier.find(|step| step.name.value == name.value) {
            self.out.push(
                Diagnostic::error("E0106", format!("step `{}` is defined twice", name.value))
                    .at(name.span, "defined again")
                    .also(first.name.span, "first defined here"),
            );
        }
    }

    fn verbs(&mut self) {
        let (step, name) = (self.step, &self.step.name.value);
        let Some(action) = &step.action else {
            if step.confirm.is_none() || step.undo.is_some() {
                self.error(
                    "E0202",
                    format!("step `{name}` has no `do`"),
                    step.name.span,
                    advice!("add " Add("do: POST /path") "; only a step with `confirm` may omit it"),
                );
            }
            return;
        };
        let together = self.transaction.together.value;
        let mut others = self.transaction.steps.iter().enumerate();
        let other = others.find(|(index, other)| {
            other.action.is_some() && (*index > self.index || together && *index != self.index)
        });
        if let (None, Some((_, other))) = (&step.undo, other) {
            let help = match together {
                true => {
                    advice!("add `undo`, or write " Set("undo: none") " if its effect does not need to be rolled back")
                }
                false => {
                    advice!(
                        "add `undo`, make it the last step, or write " Set("undo: none")
                        " if its effect does not need to be rolled back"
                    )
                }
            };
            self.out.push(
                Diagnostic::error("E0515", format!("step `{name}` cannot be undone"))
                    .at(action.key, "this has no `undo`")
                    .also(other.name.span, "this later step can still refuse")
                    .help(help),
            );
        }
    }

    fn request(&mut self, verb: Verb, request: &StepRequest) {
        let at = request.request.span;
        match request.line() {
            Some((_, target)) => self.placeholders(verb, target, at),
            None => self.error(
                "E0316",
                "this is not a request",
                at,
                advice!("write a method in capitals and a path: " Sample("POST /orders")),
            ),
        }
        let written = [
            request.json.as_ref().map(|field| field.key),
            request.content.as_ref().map(|field| field.key),
        ];
        Alternatives {
            what: "request",
            plural: "contents",
            keys: &["json", "content"],
            written: &written,
        }
        .at_most_one(self.out);
        if let Some(repeat) = request.repeat.as_ref().filter(|_| verb != Verb::Do) {
            self.error(
                "E0209",
                "`repeat` belongs to `do`",
                repeat.key,
                "`confirm` and `undo` are always repeated",
            );
        }
        for status in request.settled_by.iter().flat_map(|statuses| statuses.iter()) {
            if !matches!(status.value, 202 | 302 | 303 | 400..500)
                || matches!(status.value, 401 | 408 | 425 | 429)
            {
                self.error(
                    "E0312",
                    format!("status {} cannot settle a request", status.value),
                    status.span,
                    advice!(
                        "remove " RemoveMarked("it")
                        ": only 202, 302, 303, or a 4xx other than 401, 408, 425 and 429 can"
                    ),
                );
            }
        }
        for part in request.json.iter().flat_map(|json| &json.0) {
            if let JsonPart::String(text) = part {
                self.placeholders(verb, text, text.span);
            }
        }
        for (name, value) in request.headers.iter().flat_map(|map| map.iter()) {
            // A `do` without `repeat` has no key of its own, and some services require one.
            if !name.eq_ignore_ascii_case("idempotency-key") {
                headers::of_step(name, self.out);
            }
            if value.reveal().contains(char::is_control) {
                self.error(
                    "E0314",
                    format!("the value of header `{}` has a control character", name.value),
                    value.span,
                    "a header is one line of text",
                );
            }
            self.placeholders(verb, value.reveal(), value.span);
        }
    }

    fn placeholders(&mut self, verb: Verb, text: &str, at: Span) {
        let Some(parts) = placeholder::parse(text) else {
            let label = advice!(
                "write {{transaction}}, {{request:/pointer}} or {{STEP:/pointer}}; a literal brace is "
                Sample("{{{{")
            );
            return self.error("E0315", "`{` does not begin a placeholder", at, label);
        };
        for part in parts {
            if let TextPart::Value { source, .. } = part
                && source != REQUEST
                && let Some(index) = responding_step(self.transaction, source, at, self.out)
            {
                self.uses_response(verb, index, at);
            }
        }
    }

    /// Checks that the response of the step `source` is there whenever this request is sent.
    fn uses_response(&mut self, verb: Verb, source: usize, at: Span) {
        let label = match verb {
            Verb::Undo if source == self.index => return self.undo_uses_own_response(at),
            Verb::Do | Verb::Undo if self.transaction.together.value => {
                "with `together`, no step waits for another"
            }
            Verb::Do | Verb::Undo if source >= self.index => {
                "only responses of earlier steps can be used here"
            }
            Verb::Do | Verb::Confirm | Verb::Undo => return,
        };
        let (name, source) = (&self.step.name.value, &self.transaction.steps[source].name.value);
        let message = format!(
            "the `{}` of step `{name}` can be sent before `{source}` has responded",
            verb.name()
        );
        self.error("E0517", message, at, label);
    }

    fn undo_uses_own_response(&mut self, at: Span) {
        let repeat = self
            .step
            .action
            .as_ref()
            .and_then(|action| action.repeat.as_ref());
        let help = if !repeat.is_some_and(|repeat| repeat.value) {
            advice!(
                "use `{{transaction}}` here, or add " Add("repeat: true") " to " Within("do")
                " if the service honours `Idempotency-Key`"
            )
        } else if self
            .transaction
            .pass
            .as_ref()
            .is_some_and(|pass| !pass.is_empty())
        {
            advice!(
                "use `{{transaction}}` here, or remove " Remove("pass")
                ": its headers are not stored, so `do` cannot be repeated after a restart"
            )
        } else {
            return;
        };
        let message = format!(
            "step `{}` can never be undone if its response is lost",
            self.step.name.value
        );
        self.out.push(
            Diagnostic::error("E0516", message)
                .at(at, "this needs the response to `do`")
                .help(help),
        );
    }
}
