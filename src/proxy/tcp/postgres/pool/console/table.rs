//! A result of the console, as the protocol sends it.

use bellwether_postgres::frame;
use bytes::{BufMut as _, BytesMut};

/// The types that PgBouncer gives its columns, with their OIDs. Drivers convert values by them.
#[derive(Clone, Copy)]
pub(super) enum Type {
    Integer = 23,
    Text = 25,
    Numeric = 1700,
}

pub(super) struct Table {
    columns: Vec<(String, Type)>,
    rows: Vec<Vec<Option<String>>>,
}

/// Makes a row from values that can be displayed.
macro_rules! row {
    ($($value:expr),* $(,)?) => { vec![$(Some($value.to_string())),*] };
}
pub(super) use row;

impl Table {
    /// Each group has the names of neighbouring columns of one type, separated by spaces.
    pub(super) fn new(groups: &[(&str, Type)], rows: impl IntoIterator<Item = Vec<Option<String>>>) -> Self {
        let columns = groups
            .iter()
            .flat_map(|(names, kind)| names.split(' ').map(|name| (name.to_owned(), *kind)));
        Self {
            columns: columns.collect(),
            rows: rows.into_iter().collect(),
        }
    }

    pub(super) fn write(&self, out: &mut BytesMut) {
        let count = (self.columns.len() as u16).to_be_bytes();
        let mut content = Vec::new();
        for (name, kind) in &self.columns {
            content.put_slice(name.as_bytes());
            // The end of the name, and no table or column of origin.
            content.put_bytes(0, 7);
            content.put_u32(*kind as u32);
            content.put_i16(if matches!(kind, Type::Integer) { 4 } else { -1 });
            // No type modifier, and the text format.
            content.put_i32(-1);
            content.put_u16(0);
        }
        frame::write(out, b'T', &[&count, &content]);
        for row in &self.rows {
            debug_assert_eq!(row.len(), self.columns.len());
            content.clear();
            for value in row {
                content.put_u32(value.as_ref().map_or(u32::MAX, |value| value.len() as u32));
                content.put_slice(value.as_deref().unwrap_or_default().as_bytes());
            }
            frame::write(out, b'D', &[&count, &content]);
        }
        frame::write(out, b'C', &[b"SHOW\0"]);
    }
}
