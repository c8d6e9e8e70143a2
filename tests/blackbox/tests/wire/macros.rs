//! Short notation for protocol messages.

/// Sets fields: `name = value`, `list[fields of one item]` and `optional_list?[...]`.
macro_rules! fill {
    ($it:expr;) => {};
    ($it:expr; $field:ident = $value:expr $(, $($rest:tt)*)?) => {
        $it.$field = $value;
        fill!($it; $($($rest)*)?);
    };
    ($it:expr; $field:ident [$($inner:tt)*] $(, $($rest:tt)*)?) => {
        $it.$field.push(Default::default());
        fill!($it.$field.last_mut().unwrap(); $($inner)*);
        fill!($it; $($($rest)*)?);
    };
    ($it:expr; $field:ident ?[$($inner:tt)*] $(, $($rest:tt)*)?) => {
        $it.$field.get_or_insert_default().push(Default::default());
        fill!($it.$field.as_mut().unwrap().last_mut().unwrap(); $($inner)*);
        fill!($it; $($($rest)*)?);
    };
}

macro_rules! request {
    ($name:ident: $($fields:tt)*) => {{
        let mut request = kafka_protocol::messages::$name::default();
        fill!(request; $($fields)*);
        request
    }};
}
