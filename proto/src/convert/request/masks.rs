//! The requests that have an `update_mask`, and the stored object that each of them changes.

use cluster::{Name, State};

use crate::convert::{Result, groups, notification, view};
use crate::v1;

/// Masks need the descriptors. Without them no request arrives over a socket.
#[cfg(not(feature = "services"))]
mod mask {
    use crate::convert::{ConvertError, Result};

    pub fn check(_: &str, mask: &[String]) -> Result<()> {
        mask.first().map_or(Ok(()), |_| Err(ConvertError::invalid("update_mask", "is not supported by this build")))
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

    fn without_mask(&self) -> Self;

    /// Returns the request with the complete definition. A new object takes all that is sent.
    fn completed(self, state: &State) -> Result<Self>;
}

/// After `keeps` stands a field that keeps its value if it is unset, also if the mask names parts of it.
macro_rules! masked {
    ($($request:ident.$field:ident: $message:ident $(keeps $kept:ident)? = $stored:expr;)+) => {$(
        impl Masked for v1::$request {
            fn is_partial(&self) -> bool {
                mask::is_partial(concat!("quorate.v1.", stringify!($message)), &self.update_mask)
            }

            fn without_mask(&self) -> Self {
                v1::$request { update_mask: Vec::new(), ..self.clone() }
            }

            fn completed(mut self, state: &State) -> Result<Self> {
                let message = concat!("quorate.v1.", stringify!($message));
                let stored: fn(&State, &Name) -> Option<v1::$message> = $stored;
                mask::check(message, &self.update_mask)?;
                if self.is_partial()
                    && let Some(sent) = &mut self.$field
                    && let Some(stored) = Name::new(&sent.name).ok().and_then(|name| stored(state, &name))
                {
                    $(sent.$kept = sent.$kept.take().or_else(|| stored.$kept.clone());)?
                    *sent = mask::merged(message, &self.update_mask, sent, &stored);
                }
                Ok(self)
            }
        }
    )+};
}

masked! {
    ApplyContainerRequest.spec: ContainerSpec keeps backup = |state, name| {
        state.container_named(name).map(|it| view::spec(state, it, &it.spec))
    };
    ApplyGroupRequest.spec: GroupSpec = |state, name| state.group(name).map(|it| groups::spec(state, it));
    ApplyServiceRequest.service: Service = |state, name| state.service(name).map(|it| view::service(state, it));
    ApplyDiskRequest.disk: Disk = |state, name| state.disk(name).map(|it| view::disk(state, it));
    RegisterNetworkRequest.network: Network = |state, name| state.network(name).map(|it| view::network(state, it));
    ApplyBackupTargetRequest.target: BackupTarget = |state, name| {
        state.backups().targets.get(name).map(|it| view::backups::target_spec(it))
    };
    ApplyNotificationTargetRequest.target: NotificationTarget = |state, name| {
        state.notifications().targets.get(name).map(|it| notification::definition(it))
    };
}
