//! The macros that turn declarations of operations into their codec and dispatch.

/// Declares the operations of one family.
///
/// Each line gives the access (`read` or `write`), the number within the family, the arguments and
/// the function that executes the operation. Numbers and argument lists are stored in logs, so
/// they must never change once they are released.
macro_rules! operations {
    (@writes read) => { false };
    (@writes write) => { true };
    (
        family $family:literal;
        $(
            $(#[$doc:meta])*
            $access:ident $number:literal $name:ident { $($field:ident: $type:ty),* $(,)? } => $run:path;
        )*
    ) => {
        $(
            $(#[$doc])*
            #[derive(Clone, Copy, Debug)]
            pub struct $name<'a> {
                $(pub $field: $type,)*
            }

            impl $name<'_> {
                pub(crate) const OPCODE: [u8; 2] = [$family, $number];
            }

            impl $crate::command::operation::Encode for $name<'_> {
                fn encode_into(&self, out: &mut Vec<u8>) {
                    out.extend_from_slice(&Self::OPCODE);
                    $($crate::command::operation::Argument::put(&self.$field, out);)*
                }

                #[inline]
                fn only_key(&self) -> Option<$crate::Key<'_>> {
                    let first = None$(.or($crate::command::operation::Argument::as_key(&self.$field)))*;
                    first.filter(|_| const { Decoded::has_one_key($number) })
                }
            }
        )*

        pub(super) const FAMILY: u8 = $family;

        /// A decoded operation of this family.
        #[derive(Clone, Copy, Debug)]
        #[allow(clippy::enum_variant_names, reason = "operations are named after their commands")]
        #[allow(dead_code, reason = "most operations are decoded whole only for display")]
        pub enum Decoded<'a> {
            $($name($name<'a>),)*
        }

        impl<'a> Decoded<'a> {
            pub fn take(number: u8, input: &mut &'a [u8]) -> Result<Self, $crate::Malformed> {
                match number {
                    $($number => Ok(Self::$name($name {
                        $($field: $crate::command::operation::Argument::take(input)?,)*
                    })),)*
                    _ => Err($crate::Malformed),
                }
            }

            /// Checks an operation like `take`, without hashing its keys.
            pub fn skip(number: u8, input: &mut &'a [u8]) -> Result<(), $crate::Malformed> {
                match number {
                    $($number => {
                        $(<$type as $crate::command::operation::Argument>::skip(input)?;)*
                        Ok(())
                    })*
                    _ => Err($crate::Malformed),
                }
            }

            pub const fn writes(number: u8) -> bool {
                $((number == $number && operations!(@writes $access)) ||)* false
            }

            /// Whether its first argument is its only key.
            #[inline]
            pub(crate) const fn has_one_key(number: u8) -> bool {
                use $crate::command::operation::Argument;
                $((number == $number && const {
                    [$(<$type as Argument>::KEYS_MAX),*][0] == 1 && 0 $(+ <$type as Argument>::KEYS_MAX)* == 1
                }) ||)* false
            }

            /// The first byte string among the arguments.
            #[allow(dead_code, reason = "only some families have members")]
            pub(crate) fn first_bytes(number: u8, mut input: &'a [u8]) -> Option<&'a [u8]> {
                use $crate::command::operation::Argument;
                match number {
                    $($number => None$(.or_else(|| <$type as Argument>::first_bytes(&mut input)))*,)*
                    _ => None,
                }
            }

            /// Decodes the arguments one by one, and passes their pieces to `each`.
            pub fn visit(
                number: u8,
                input: &mut &'a [u8],
                each: &mut dyn FnMut($crate::command::operation::Piece<'a>),
            ) -> Result<(), $crate::Malformed> {
                use $crate::command::operation::{Argument, Piece};
                match number {
                    $($number => {
                        each(Piece::Name(stringify!($name)));
                        $(Argument::visit(&<$type as Argument>::take(input)?, each);)*
                        Ok(())
                    })*
                    _ => Err($crate::Malformed),
                }
            }

            /// Decodes and runs a checked operation. Passing it decoded would copy a large enum several times.
            pub(crate) async fn run(
                number: u8,
                mut input: &'a [u8],
                key: Option<&$crate::Key<'a>>,
                tx: &mut $crate::command::tx::Tx,
            ) -> $crate::command::tx::Done {
                use $crate::command::operation::{Argument, CHECKED};
                match number {
                    $($number => $run(tx, $name { $($field: Argument::take_known(&mut input, key).expect(CHECKED),)* }).await,)*
                    _ => unreachable!("{CHECKED}"),
                }
            }
        }
    };
}

/// Declares `Step`, a decoded operation of any of these families.
macro_rules! families {
    ($($variant:ident: $module:ident),* $(,)?) => {
        #[derive(Clone, Copy, Debug)]
        #[expect(dead_code, reason = "most operations are decoded whole only for display")]
        enum Step<'a> {
            $($variant($module::Decoded<'a>),)*
        }

        impl<'a> Step<'a> {
            fn take([family, number]: [u8; 2], input: &mut &'a [u8]) -> Result<Self, Malformed> {
                match family {
                    $($module::FAMILY => $module::Decoded::take(number, input).map(Self::$variant),)*
                    _ => Err(Malformed),
                }
            }

            fn skip([family, number]: [u8; 2], input: &mut &'a [u8]) -> Result<(), Malformed> {
                match family {
                    $($module::FAMILY => $module::Decoded::skip(number, input),)*
                    _ => Err(Malformed),
                }
            }

            const fn writes([family, number]: [u8; 2]) -> bool {
                match family {
                    $($module::FAMILY => $module::Decoded::writes(number),)*
                    _ => false,
                }
            }

            const fn has_one_key([family, number]: [u8; 2]) -> bool {
                match family {
                    $($module::FAMILY => $module::Decoded::has_one_key(number),)*
                    _ => false,
                }
            }

            fn visit(
                [family, number]: [u8; 2],
                input: &mut &'a [u8],
                each: &mut dyn FnMut(Piece<'a>),
            ) -> Result<(), Malformed> {
                match family {
                    $($module::FAMILY => $module::Decoded::visit(number, input, each),)*
                    _ => Err(Malformed),
                }
            }

            async fn run(operation: Operation<'a>, key: Option<&Key<'a>>, tx: &mut Tx) -> Done {
                let ([family, number], input) = operation.split();
                match family {
                    $($module::FAMILY => $module::Decoded::run(number, input, key, tx).await,)*
                    _ => unreachable!("{CHECKED}"),
                }
            }
        }
    };
}

/// Encodes a struct as its fields in order.
macro_rules! struct_arguments {
    ($($name:ident { $($field:ident),* })*) => {$(
        impl<'a> $crate::operation::Argument<'a> for $name {
            const KEYS_MAX: u8 = 0;

            fn put(&self, out: &mut Vec<u8>) {
                $(self.$field.put(out);)*
            }

            fn take(input: &mut &'a [u8]) -> Result<Self, $crate::Malformed> {
                Ok(Self { $($field: $crate::operation::Argument::take(input)?),* })
            }

            fn visit(&self, each: &mut dyn FnMut($crate::operation::Piece<'a>)) {
                $(self.$field.visit(each);)*
            }
        }
    )*};
}

/// Encodes an enum as a tag byte and the value of the variant.
macro_rules! enum_arguments {
    ($($name:ident { $($tag:literal $variant:ident $(($value:ident))?),* })*) => {$(
        impl<'a> $crate::operation::Argument<'a> for $name {
            const KEYS_MAX: u8 = 0;

            fn put(&self, out: &mut Vec<u8>) {
                match self {
                    $(Self::$variant $(($value))? => {
                        out.push($tag);
                        $($value.put(out);)?
                    })*
                }
            }

            fn take(input: &mut &'a [u8]) -> Result<Self, $crate::Malformed> {
                match <u8 as $crate::operation::Argument>::take(input)? {
                    $($tag => {
                        $(let $value = $crate::operation::Argument::take(input)?;)?
                        Ok(Self::$variant $(($value))?)
                    })*
                    _ => Err($crate::Malformed),
                }
            }

            fn visit(&self, each: &mut dyn FnMut($crate::operation::Piece<'a>)) {
                match self {
                    $(Self::$variant $(($value))? => {
                        each($crate::operation::Piece::Name(stringify!($variant)));
                        $($value.visit(each);)?
                    })*
                }
            }
        }
    )*};
}
