//! Planted bugs: realistic mistakes in the product's own code. The simulator must find each one, or its silence would
//! prove nothing.
//!
//! Ordinary builds contain none of them: there `planted!` is the literal `false`. Only a build with `--cfg
//! quorate_mutants`, in a target folder of its own (`cargo sim --mutants`, `tests/group`), has them, and only its
//! simulator can switch one on.
//!
//! `checked!` switches on the checks that cost too much in production. It is on where this package is built with debug
//! assertions, which is every build of the tests and of the simulator. Debug assertions of *all* packages would make
//! the standard library's collections check themselves in each of our loops, which takes a sixth of the simulator's
//! time.

/// Whether this build makes the checks that production cannot afford.
pub const CHECKING: bool = cfg!(debug_assertions);

/// Panics unless the condition holds, in builds that check; elsewhere it is not even evaluated.
#[macro_export]
macro_rules! checked {
    ($condition:expr, $($text:tt)+) => {
        if $crate::CHECKING {
            assert!($condition, $($text)+);
        }
    };
}

#[cfg(quorate_mutants)]
mod switch;
#[cfg(quorate_mutants)]
mod table;

#[cfg(quorate_mutants)]
pub use switch::{is_active, place, reached, with};
#[cfg(quorate_mutants)]
pub use table::{Bug, ELSEWHERE, MIRROR, QUICK, SAN, TABLE};

/// Returns whether the planted bug of this name is switched on, which is never so in this build.
#[cfg(not(quorate_mutants))]
#[macro_export]
macro_rules! planted {
    ($name:literal) => {
        false
    };
}

/// Returns whether the planted bug of this name is switched on in this thread. A name that is not in the table does not
/// compile.
#[cfg(quorate_mutants)]
#[macro_export]
macro_rules! planted {
    ($name:literal) => {
        $crate::is_active(const { $crate::place($name) })
    };
}
