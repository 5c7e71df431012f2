//! The role that each method of the public API needs, from the options in the proto files.

use std::collections::HashMap;
use std::sync::LazyLock;

use prost_reflect::Value;

use crate::rest::POOL;
use crate::v1::AccountRole;

/// Maximum size of a request that needs no login. The longest part is a provider's code, of up to 2 KiB.
pub const WITHOUT_LOGIN_BYTES: usize = 8 << 10;

/// Who may call a method.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Needs {
    pub role: AccountRole,
    /// Only root may, through the socket of the member.
    pub socket_only: bool,
    /// Everybody may, and `role` is unspecified.
    pub without_login: bool,
}

static NEEDS: LazyLock<HashMap<String, Needs>> = LazyLock::new(|| {
    let option = |name| POOL.get_extension_by_name(name).expect("the option is part of the set");
    let (needs, socket_only) = (option("quorate.v1.needs"), option("quorate.v1.socket_only"));
    let without_login = option("quorate.v1.without_login");
    let methods = POOL.services().flat_map(|service| service.methods().collect::<Vec<_>>());
    let ours = methods.filter(|method| method.parent_service().package_name() == "quorate.v1");
    ours.map(|method| {
        let options = method.options();
        let role = match &*options.get_extension(&needs) {
            Value::EnumNumber(number) => AccountRole::try_from(*number).unwrap_or(AccountRole::Admin),
            _ => AccountRole::Admin,
        };
        let is_set = |option| matches!(&*options.get_extension(option), Value::Bool(true));
        let needs = Needs { role, socket_only: is_set(&socket_only), without_login: is_set(&without_login) };
        (format!("/{}/{}", method.parent_service().full_name(), method.name()), needs)
    })
    .collect()
});

/// Returns who may call the method at `path`, as `/quorate.v1.NodeService/List`. `None` for methods of others, such as
/// health checks, which everybody may call.
pub fn needs(path: &str) -> Option<Needs> {
    NEEDS.get(path).copied()
}

/// Returns every method of the public API with who may call it, by path.
pub fn all_needs() -> Vec<(&'static str, Needs)> {
    let mut all: Vec<_> = NEEDS.iter().map(|(path, needs)| (path.as_str(), *needs)).collect();
    all.sort_unstable_by_key(|(path, _)| *path);
    all
}
