//! Parsing of regular expressions, with a quick way to ignore case in large classes.
//!
//! To ignore case, `regex-syntax` goes through every character of a class: a million for `(?i)[\s\S]`. Fewer than 3,000 have
//! another case. So the class is worked out here from these alone, and the library gets it without the flag.
//!
//! Invariant: the result equals that of `regex_syntax::parse`.

use std::sync::LazyLock;

use regex_syntax::ast::{self, Ast, ClassSet, ClassSetBinaryOpKind, ClassSetItem, Flag};
use regex_syntax::hir::translate::Translator;
use regex_syntax::hir::{Class, ClassUnicode, ClassUnicodeRange, Hir, HirKind};

/// Characters that have another case.
static CASED: LazyLock<Option<ClassUnicode>> =
    LazyLock::new(|| class_of(regex_syntax::parse(r"\p{Changes_When_Casemapped}").ok()?));

pub(super) fn parse(source: &str) -> Result<Hir, String> {
    let parsed = ast::parse::Parser::new().parse(source);
    let mut ast = parsed.map_err(|error| error.to_string())?;
    let mut flags = CaseFlags {
        ignores_case: false,
        is_unicode: true,
    };
    fold_classes(source, &mut ast, &mut flags);
    let translated = Translator::new().translate(source, &ast);
    translated.map_err(|error| error.to_string())
}

#[derive(Clone, Copy)]
struct CaseFlags {
    ignores_case: bool,
    is_unicode: bool,
}

impl CaseFlags {
    fn set(&mut self, flags: &ast::Flags) {
        self.ignores_case = flags
            .flag_state(Flag::CaseInsensitive)
            .unwrap_or(self.ignores_case);
        self.is_unicode = flags.flag_state(Flag::Unicode).unwrap_or(self.is_unicode);
    }
}

/// The parser limits the depth. A class with a mistake stays as it is, so that the library reports it.
fn fold_classes(source: &str, ast: &mut Ast, flags: &mut CaseFlags) {
    let parts = match ast {
        Ast::Flags(set) => return flags.set(&set.flags),
        Ast::Group(group) => {
            let mut inner = *flags;
            if let Some(own) = group.flags() {
                inner.set(own);
            }
            return fold_classes(source, &mut group.ast, &mut inner);
        }
        Ast::Repetition(repetition) => std::slice::from_mut(&mut *repetition.ast),
        Ast::Concat(concat) => &mut concat.asts,
        Ast::Alternation(alternation) => &mut alternation.asts,
        _ if !(flags.ignores_case && flags.is_unicode) => return,
        _ => {
            if let Some(folded) = case_sensitive_twin(source, ast) {
                *ast = folded;
            }
            return;
        }
    };
    for part in parts {
        fold_classes(source, part, flags);
    }
}

/// `(?-i:[CLASS~~CHANGES])`, where the changes are the characters that ignoring case adds or removes.
fn case_sensitive_twin(source: &str, ast: &Ast) -> Option<Ast> {
    let span = *ast.span();
    let item = match ast {
        Ast::ClassBracketed(class) => ClassSetItem::Bracketed(class.clone()),
        Ast::ClassUnicode(class) => ClassSetItem::Unicode((**class).clone()),
        _ => return None,
    };
    let mut changes = folded_item(source, &item)?;
    changes.symmetric_difference(&as_written(source, &item)?);
    let literal = |c| ast::Literal {
        span,
        kind: ast::LiteralKind::Verbatim,
        c,
    };
    let items = changes.iter().map(|range| {
        let (start, end) = (literal(range.start()), literal(range.end()));
        ClassSetItem::Range(ast::ClassSetRange { span, start, end })
    });
    let items = items.collect();
    let class = ClassSet::BinaryOp(ast::ClassSetBinaryOp {
        span,
        kind: ClassSetBinaryOpKind::SymmetricDifference,
        lhs: Box::new(ClassSet::Item(item)),
        rhs: Box::new(ClassSet::union(ast::ClassSetUnion { span, items })),
    });
    let items = [
        ast::FlagsItemKind::Negation,
        ast::FlagsItemKind::Flag(Flag::CaseInsensitive),
    ];
    let items = items.map(|kind| ast::FlagsItem { span, kind }).into();
    Some(Ast::group(ast::Group {
        span,
        kind: ast::GroupKind::NonCapturing(ast::Flags { span, items }),
        ast: Box::new(bracketed(class)),
    }))
}

/// Characters of an item when case is ignored. Other cases are added before a class is negated.
fn folded_item(source: &str, item: &ClassSetItem) -> Option<ClassUnicode> {
    let is_negated = match item {
        ClassSetItem::Bracketed(class) => {
            let mut inner = folded_set(source, &class.kind)?;
            if class.negated {
                inner.negate();
            }
            return Some(inner);
        }
        ClassSetItem::Union(union) => {
            let items = union.items.iter().map(|item| folded_item(source, item));
            let classes: Vec<_> = items.collect::<Option<_>>()?;
            return Some(ClassUnicode::new(
                classes.iter().flat_map(ClassUnicode::iter).copied(),
            ));
        }
        ClassSetItem::Ascii(class) => class.negated,
        ClassSetItem::Unicode(class) => class.is_negated(),
        _ => false,
    };
    let mut class = as_written(source, item)?;
    if is_negated {
        class.negate();
    }
    let mut cased = ClassUnicode::new(class.iter().copied());
    cased.intersect(CASED.as_ref()?);
    cased.try_case_fold_simple().ok()?;
    class.union(&cased);
    if is_negated {
        class.negate();
    }
    Some(class)
}

fn folded_set(source: &str, set: &ClassSet) -> Option<ClassUnicode> {
    let operation = match set {
        ClassSet::Item(item) => return folded_item(source, item),
        ClassSet::BinaryOp(operation) => operation,
    };
    let mut left = folded_set(source, &operation.lhs)?;
    let right = folded_set(source, &operation.rhs)?;
    match operation.kind {
        ClassSetBinaryOpKind::Intersection => left.intersect(&right),
        ClassSetBinaryOpKind::Difference => left.difference(&right),
        ClassSetBinaryOpKind::SymmetricDifference => left.symmetric_difference(&right),
    }
    Some(left)
}

fn as_written(source: &str, item: &ClassSetItem) -> Option<ClassUnicode> {
    let class = bracketed(ClassSet::Item(item.clone()));
    class_of(Translator::new().translate(source, &class).ok()?)
}

fn bracketed(kind: ClassSet) -> Ast {
    Ast::class_bracketed(ast::ClassBracketed {
        span: *kind.span(),
        negated: false,
        kind,
    })
}

fn class_of(hir: Hir) -> Option<ClassUnicode> {
    match hir.into_kind() {
        HirKind::Class(Class::Unicode(class)) => Some(class),
        HirKind::Class(Class::Bytes(class)) => class.to_unicode_class(),
        HirKind::Literal(literal) => {
            let characters = str::from_utf8(&literal.0).ok()?.chars();
            Some(ClassUnicode::new(
                characters.map(|c| ClassUnicodeRange::new(c, c)),
            ))
        }
        _ => None,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn is_as_in_the_library(source: &str) {
        let expected = regex_syntax::parse(source).map_err(|error| error.to_string());
        assert!(parse(source) == expected, "{source}");
    }

    #[test]
    fn no_other_character_has_another_case() {
        let mut others = CASED.clone().unwrap();
        others.negate();
        for range in others
            .iter()
            .flat_map(|range| range.start()..=range.end().min('\u{1ffff}'))
        {
            let mut one = ClassUnicode::new([ClassUnicodeRange::new(range, range)]);
            one.case_fold_simple();
            assert_eq!(one.ranges(), [ClassUnicodeRange::new(range, range)]);
        }
    }

    #[test]
    fn flags_and_mistakes_are_those_of_the_library() {
        for source in [
            r"(?i)[\s\S]\p{Lu}\P{Ll}\p{gc!=Lu}",
            r"[a]((?i)[b]|[c])[d](?si:[e]+)[f]",
            r"(?i)[a](?-i)[b](?i-u)[k]",
            r"(?i)[\p{Nothing}]",
            r"(?i)[a&&b][1]",
        ] {
            is_as_in_the_library(source);
        }
    }

    proptest::proptest! {
        #[test]
        fn classes_are_those_of_the_library(
            source in r"\(\?i\)\[\^?([akSßσ1]|b-ÿ|\[:\^?upper:\]|\[\^?[Kſ]\]|\\p\{Lt\}|\\s|&&|--|~~){1,4}\]",
        ) {
            is_as_in_the_library(&source);
        }
    }
}
