//! The requests that have an `update_mask`, and the stored object that each of them changes.

use cluster::{Name, State};

use crate::convert::{ConvertError, Result, groups, notification, view};
use crate::v1;

/// Masks need the descriptors. Without them no request arrives over a socket.
#[cfg(not(feature = "services"))]
mod mask {
    use crate::convert::{ConvertError, Result};

    pub fn check(_: &str, mask: &[String]) -> Result<()> {
        mask.iter()
            .find(|path| *path != "*")
            .map_or(Ok(()), |_| Err(ConvertError::invalid("update_mask", "is not supported by this build")))
    }

    pub fn is_partial(_: &str, _: &[String]) -> bool {
        false
    }

    pub fn merged<M: Clone>(_: &str, _: &[String], sent: &M, _: &M) -> M {
        sent.clone()
    }
}
#[cfg(feature = "services")]
use crate::convert::mask;

pub(super) trait Masked: Sized {
    fn is_partial(&self) -> bool;

    /// Returns the request with the complete definition. A new object takes all that is sent.
    fn completed(self, state: &State) -> Result<Self>;
}

/// After `keeps` stands a field that keeps its value if it is unset, also if the mask names parts of it. After `if`
/// stands a field without which the request only creates.
macro_rules! masked {
    ($($request:ident.$field:ident: $message:ident $(keeps $kept:ident)? $(if $replaces:ident)? as $kind:literal = $stored:expr;)+) => {$(
        impl Masked for v1::$request {
            fn is_partial(&self) -> bool {
                mask::is_partial(concat!("quorate.v1.", stringify!($message)), &self.update_mask)
            }

            fn completed(mut self, state: &State) -> Result<Self> {
                let message = concat!("quorate.v1.", stringify!($message));
                let stored: fn(&State, &Name) -> Option<v1::$message> = $stored;
                mask::check(message, &self.update_mask)?;
                let is_partial = self.is_partial();
                let Some(sent) = &mut self.$field else { return Ok(self) };
                match Name::new(&sent.name).ok().and_then(|name| stored(state, &name)) {
                    Some(_) if self.update_mask.is_empty() $(&& self.$replaces)? => {
                        return Err(empty_mask(&format!("{} {}", $kind, sent.name)));
                    }
                    Some(stored) if is_partial => {
                        $(sent.$kept = sent.$kept.take().or_else(|| stored.$kept.clone());)?
                        *sent = mask::merged(message, &self.update_mask, sent, &stored);
                    }
                    // It may have been deleted or renamed since the caller has read it.
                    None if is_partial && !self.update_mask.iter().any(|path| path == "name") => {
                        let text = format!("there is no {} {}", $kind, crate::excerpt(sent.name.clone()));
                        return Err(ConvertError::not_found(concat!(stringify!($field), ".name"), text));
                    }
                    _ => {}
                }
                Ok(self)
            }
        }
    )+};
}

masked! {
    ApplyContainerRequest.spec: ContainerSpec keeps backup as "container" = |state, name| {
        state.container_named(name).map(|it| view::spec(state, it, &it.spec))
    };
    ApplyGroupRequest.spec: GroupSpec as "group" = |state, name| state.group(name).map(|it| groups::spec(state, it));
    ApplyServiceRequest.service: Service as "service" = |state, name| state.service(name).map(|it| view::service(state, it));
    ApplyDiskRequest.disk: Disk as "disk" = |state, name| state.disk(name).map(|it| view::disk(state, it));
    RegisterNetworkRequest.network: Network if replace as "network" = |state, name| state.network(name).map(|it| view::network(state, it));
    ApplyBackupTargetRequest.target: BackupTarget as "backup target" = |state, name| {
        state.backups().targets.get(name).map(|it| view::backups::target_spec(it))
    };
    ApplyNotificationTargetRequest.target: NotificationTarget as "notification target" = |state, name| {
        state.notifications().targets.get(name).map(|it| notification::definition(it))
    };
}

/// A program that finds no changed field sends an empty mask, and must not clear all fields by that.
fn empty_mask(object: &str) -> ConvertError {
    ConvertError::invalid("update_mask", format!("is empty, and {object} exists"))
        .hint("name the fields that change, or `*` to replace the whole definition")
}

impl Masked for v1::SetOidcRequest {
    fn is_partial(&self) -> bool {
        mask::is_partial(OIDC_PROVIDER, &self.update_mask)
    }

    fn completed(mut self, state: &State) -> Result<Self> {
        mask::check(OIDC_PROVIDER, &self.update_mask)?;
        let (is_partial, names_issuer) = (self.is_partial(), self.update_mask.iter().any(|path| path == "issuer"));
        let Some(sent) = &mut self.provider else { return Ok(self) };
        match crate::convert::oidc::shown(state).provider {
            Some(_) if self.update_mask.is_empty() => return Err(empty_mask("an OIDC provider")),
            // Another provider inherits nothing.
            Some(stored) if names_issuer && stored.issuer != super::oidc_issuer(&sent.issuer) => {}
            Some(stored) if is_partial => {
                sent.issuer.clone_from(&stored.issuer);
                *sent = mask::merged(OIDC_PROVIDER, &self.update_mask, sent, &stored);
            }
            None if is_partial && !names_issuer => {
                return Err(ConvertError::not_found("provider", "OIDC is off").hint("give an issuer to turn it on"));
            }
            _ => {}
        }
        Ok(self)
    }
}

const OIDC_PROVIDER: &str = "quorate.v1.OidcProvider";

/// The value that is left out comes from the state, as with a mask.
impl Masked for v1::SetResourcesRequest {
    fn is_partial(&self) -> bool {
        self.cpu_millis.is_none() || self.memory_bytes.is_none()
    }

    fn completed(self, _: &State) -> Result<Self> {
        Ok(self)
    }
}
