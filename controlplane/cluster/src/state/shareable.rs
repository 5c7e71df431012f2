//! Saves build time. The compiler proves anew for each `async` method that everything it holds may go to another thread,
//! through every type that this contains. The state contains most types, and the API has over a hundred methods.

/// Compiles only for a type that threads may share.
pub fn is_shareable<T: Send + Sync>(_: &T) {}

/// Proves once that a struct is `Send` and `Sync`, and tells the compiler so. It takes the names of all fields.
#[macro_export]
macro_rules! shareable {
    ($name:ident { $($field:ident),* $(,)? }) => {
        const _: fn(&$name) = |$name { $($field),* }| {
            $($crate::state::shareable::is_shareable($field);)*
        };
        // SAFETY: the function above compiles only if every field is `Send` and `Sync`, which is the compiler's own rule.
        unsafe impl Send for $name {}
        // SAFETY: likewise.
        unsafe impl Sync for $name {}
    };
}
