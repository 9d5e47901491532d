//! Enums whose variants have names in metrics and logs. The list of all variants comes from the declaration, so none can be missing.

/// Declares an enum of `Variant = "name"` entries, with `ALL` in the same order, and `name`.
macro_rules! named {
    (
        $(#[$attribute:meta])*
        pub enum $type:ident { $( $(#[$variant_attribute:meta])* $variant:ident = $name:literal, )+ }
    ) => {
        $(#[$attribute])*
        pub enum $type { $( $(#[$variant_attribute])* $variant, )+ }

        impl $type {
            /// Every variant, in the order of the declaration.
            pub const ALL: &'static [Self] = &[$(Self::$variant),+];

            /// Name in logs, metrics and headers, which is part of the public contract.
            #[must_use]
            pub const fn name(self) -> &'static str {
                match self { $(Self::$variant => $name,)+ }
            }
        }
    };
}
pub(crate) use named;
