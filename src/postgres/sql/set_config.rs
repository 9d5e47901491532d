//! Calls of `set_config`, whose arguments may be literals or the parameters of a Bind.
//!
//! Frameworks set the tenant for row-level security this way. Only the name and the scope matter here, because the server is
//! asked for the value.

use squawk_lexer::TokenKind;

use super::Traits;
use super::token::{Name, Token};
use crate::effects::{BINDS_SETTINGS, Effects, RESETS_MIDWAY, SETS_LOCALLY};
use crate::frame;

/// Tokens of a call that are read, so that nested calls do not take quadratic time.
const MAX_TOKENS: usize = 256;

#[derive(Clone, Debug, Default)]
enum Argument {
    #[default]
    Unknown,
    Null,
    Literal(Name),
    /// The parameter with this index.
    Parameter(usize),
    /// The first item of each pair in this JSON parameter, which is how PostGraphile 5 sends its settings.
    Pairs(usize),
}

#[derive(Clone, Debug)]
pub(super) struct Call {
    name: Argument,
    value: Argument,
    is_local: Argument,
}

pub(super) fn index_of(parameter: &Token<'_>) -> Option<usize> {
    parameter
        .text()
        .strip_prefix('$')?
        .parse::<usize>()
        .ok()?
        .checked_sub(1)
}

impl Argument {
    fn of(tokens: &[Token<'_>]) -> Self {
        let token = match tokens {
            [token] => token,
            [token, colon, _, cast]
                if colon.kind == TokenKind::Colon && cast.is(&["text", "varchar", "bool", "boolean"]) =>
            {
                token
            }
            _ => return Self::Unknown,
        };
        match token.string() {
            Some(text) => Self::Literal(text.as_bytes().into()),
            None if token.is(&["true"]) => Self::Literal(token.name()),
            None if token.is(&["null"]) => Self::Null,
            None => index_of(token).map_or(Self::Unknown, Self::Parameter),
        }
    }

    /// Recognises `el->>0`, where all that follows the call is `from json_array_elements($1::json) el`.
    fn of_pairs(tokens: &[Token<'_>], after_call: &[Token<'_>]) -> Option<Self> {
        let ([item, path @ ..], [from, function, _, parameter, colon, _, _, _, alias]) = (tokens, after_call)
        else {
            return None;
        };
        let is_pairs = path.iter().map(Token::text).eq(["-", ">", ">", "0"])
            && from.is(&["from"])
            && function.is(&["json_array_elements"])
            && colon.kind == TokenKind::Colon
            && alias.name() == item.name();
        index_of(parameter).filter(|_| is_pairs).map(Self::Pairs)
    }

    fn bytes<'a>(&'a self, parameters: &[Option<&'a [u8]>]) -> Option<&'a [u8]> {
        match self {
            Self::Literal(text) => Some(text),
            Self::Parameter(index) | Self::Pairs(index) => *parameters.get(*index)?,
            Self::Unknown | Self::Null => None,
        }
    }
}

impl Call {
    /// Reads the tokens after the opening parenthesis.
    fn of(tokens: &[Token<'_>]) -> Self {
        let (mut depth, mut start, mut arguments) = (0, 0, Vec::new());
        for (index, token) in tokens.iter().enumerate().take(MAX_TOKENS) {
            depth += i32::from(token.is(&["(", "["])) - i32::from(token.is(&[")", "]"]));
            if depth < 0 || (depth == 0 && token.kind == TokenKind::Comma) {
                arguments.push(&tokens[start..index]);
                start = index + 1;
            }
            if depth < 0 {
                break;
            }
        }
        let [name, value, is_local] =
            [0, 1, 2].map(|place| arguments.get(place).copied().unwrap_or_default());
        Self {
            name: Argument::of_pairs(name, &tokens[start..]).unwrap_or_else(|| Argument::of(name)),
            value: Argument::of(value),
            is_local: Argument::of(is_local),
        }
    }

    /// The settings that it changes; none if they are not known.
    fn names(&self, parameters: &[Option<&[u8]>]) -> Option<Vec<Name>> {
        let bytes = self.name.bytes(parameters)?;
        if !matches!(self.name, Argument::Pairs(_)) {
            return Some(vec![bytes.into()]);
        }
        let pairs: Vec<(String, String)> = serde_json::from_slice(bytes).ok()?;
        Some(pairs.iter().map(|(name, _)| name.as_bytes().into()).collect())
    }
}

/// The parameters in the content of a Bind, as far as they are there. A null is `None`.
pub(super) fn parameters(mut bind: &[u8]) -> Vec<Option<&[u8]>> {
    let count = |rest: &mut &[u8]| {
        Some(usize::from(u16::from_be_bytes(
            rest.split_off(..2)?.try_into().ok()?,
        )))
    };
    let (_portal, _statement) = (frame::text(&mut bind), frame::text(&mut bind));
    let formats = count(&mut bind).and_then(|formats| bind.split_off(..2 * formats));
    let values = formats.and_then(|_| count(&mut bind)).unwrap_or(0);
    let value = |_| match usize::try_from(i32::from_be_bytes(bind.split_off(..4)?.try_into().ok()?)) {
        Ok(length) => bind.split_off(..length).map(Some),
        Err(_null) => Some(None),
    };
    (0..values).map_while(value).collect()
}

impl Traits {
    /// Effects of a call. `is_bound` says whether `$1` is a parameter of a Bind, rather than an argument of a function.
    pub(super) fn set_config(&mut self, arguments: &[Token<'_>], is_bound: bool) -> Effects {
        let call = Call::of(arguments);
        let is_parameter =
            |argument: &Argument| matches!(argument, Argument::Parameter(_) | Argument::Pairs(_));
        if is_bound && (is_parameter(&call.name) || is_parameter(&call.is_local)) {
            self.changes.get_or_insert_default().calls.push(call);
            return BINDS_SETTINGS | SETS_LOCALLY;
        }
        self.add_call(&call, &[])
    }

    /// The traits of one execution, given the content of its Bind. A parameter that is missing there may be anything.
    pub(crate) fn bound(&self, bind: &[u8]) -> Self {
        let (mut traits, parameters) = (self.clone(), parameters(bind));
        for call in self.changes.iter().flat_map(|changes| &changes.calls) {
            traits.effects |= traits.add_call(call, &parameters);
        }
        traits.bind_signal(&parameters);
        traits
    }

    fn add_call(&mut self, call: &Call, parameters: &[Option<&[u8]>]) -> Effects {
        // The last spelling is the binary format.
        let is_true = |text: &[u8]| {
            ["t", "true", "on", "y", "yes", "1", "\x01"]
                .iter()
                .any(|word| text.eq_ignore_ascii_case(word.as_bytes()))
        };
        let is_local = call.is_local.bytes(parameters).is_some_and(is_true);
        let is_reset = match call.value {
            Argument::Null => true,
            Argument::Parameter(index) => parameters.get(index) == Some(&None),
            _ => false,
        };
        let mut effects = if is_reset { RESETS_MIDWAY } else { 0 };
        for name in call.names(parameters).unwrap_or_else(|| vec![Name::new()]) {
            if is_reset {
                self.add_reset(&name.to_ascii_lowercase());
            }
            effects |= self.setting(name, is_local);
        }
        effects
    }
}
