//! Describes a container as it ran under another product. The readers fill this in; it knows nothing of the cluster.

use std::collections::BTreeMap;
use std::fmt;
use std::net::IpAddr;
use std::path::Path;

use ::template::system_scan::Scan;
use proto::v1;

/// Files of the source, by their path without a leading slash.
pub type Texts = BTreeMap<String, String>;

pub const NO_COUNTERPART: &str = "Quorate has no such setting";
pub const NO_DEVICES: &str = "Quorate passes no devices to containers";
const NO_KERNEL_FILES: &str = "a container has its own /proc and /sys, and gets no part of those of the node";
pub const NO_SWAP: &str = "containers do not swap; --memory gives it more memory";
pub const NO_HOOKS: &str = "Quorate runs no scripts on the node";
pub const NO_FIREWALL: &str = "the node has no firewall for it; set the rules up inside the container";
pub const NO_MOUNTS: &str = "a container cannot mount NFS, SMB or disks; mount that on the nodes, register it with \
                             `quoratectl folder add`, and use --folder";
/// Maximum number of characters that are shown of a value, which may be a whole script.
const VALUE_MAX: usize = 120;

#[derive(Debug, Default)]
pub struct Original {
    /// The source has the settings of a product, and not only files.
    pub has_settings: bool,
    pub host_name: String,
    /// As `uname -m` prints it; empty if the settings do not say.
    pub architecture: String,
    pub is_privileged: bool,
    pub memory_bytes: Limit,
    pub cpu_millis: Limit,
    pub disk_bytes: Limit,
    pub processes: Limit,
    pub interfaces: Vec<Interface>,
    /// The interfaces that `--no-network` leaves out.
    pub disconnected: Vec<Interface>,
    pub name_servers: Vec<String>,
    pub search_domains: Vec<String>,
    pub mounts: Vec<Mount>,
    /// Settings that mean the same here, such as the environment.
    pub portable: v1::ContainerSpec,
    /// Settings that no spec can express.
    pub losses: Vec<Difference>,
    pub files: Scan,
}

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub enum Limit {
    #[default]
    None,
    Of(u64),
    /// The value gives no number, as `50%` of the old host.
    Other(String),
}

#[derive(Clone, Debug, Default)]
pub struct Interface {
    /// Its name inside the container.
    pub name: String,
    /// Empty if it is unknown; then so is `vlan`.
    pub bridge: String,
    pub vlan: u32,
    pub mac: String,
    /// 0 for that of the bridge.
    pub mtu: u32,
    /// The old host routed for it, so its prefixes and gateways mean nothing elsewhere.
    pub is_routed: bool,
    pub addressing: Addressing,
    /// The files of the system that configure it.
    pub files: Vec<String>,
    /// The lines with commands that ifupdown runs for it.
    pub hooks: Vec<String>,
}

#[derive(Clone, Debug, Default)]
pub struct Addressing {
    pub addresses: Vec<Address>,
    /// Gateways of default routes.
    pub gateways: Vec<IpAddr>,
    pub asks_dhcp: bool,
    /// The product left IPv4 to the system, whose files tell nothing. Most images ask DHCP.
    pub is_ipv4_unknown: bool,
    /// Its DHCP client id, as hexadecimal bytes; empty if it sent none, and `None` if that is unknown.
    pub client_id: Option<String>,
    /// It asks for SLAAC or DHCPv6.
    pub has_automatic_ipv6: bool,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Address {
    pub ip: IpAddr,
    /// `None` if the old host chose the prefix and the gateway.
    pub prefix: Option<u8>,
}

/// A folder or volume whose files are not in the source.
#[derive(Debug)]
pub struct Mount {
    pub setting: String,
    pub source: String,
    /// Its absolute path inside the container.
    pub path: String,
    pub kind: MountKind,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum MountKind {
    /// In an unprivileged container, its files have other owners than on the host.
    Folder,
    /// Its files have the same owners inside and on the host.
    IdmappedFolder,
    ProxmoxVolume,
    IncusVolume,
}

#[derive(Clone, Debug)]
pub struct Difference {
    pub weight: Weight,
    /// The setting of the original.
    pub before: String,
    /// What the container gets, and the remedy.
    pub after: String,
}

/// The most important comes first.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Weight {
    /// The system probably fails, lacks data, or is exposed.
    Breaks,
    /// The original does not say what the system needs, and the default may not do.
    Unknown,
    /// The system may behave differently.
    Changes,
    Minor,
}

impl Original {
    pub fn lose(&mut self, weight: Weight, setting: &str, value: &str, why: &str) {
        let shown = shortened(value);
        self.losses.push(Difference { weight, before: format!("{setting}: {shown}"), after: why.to_owned() });
    }

    /// Returns the value, or notes the setting as lost.
    pub fn parse<T: std::str::FromStr>(&mut self, setting: &str, value: &str) -> Option<T> {
        value.parse().inspect_err(|_| self.lose(Weight::Breaks, setting, value, "the value cannot be read")).ok()
    }

    pub fn annotate(&mut self, key: &str, text: &str) {
        if !text.trim().is_empty() {
            self.portable.annotations.insert(key.to_owned(), text.trim().to_owned());
        }
    }

    /// Takes a device by its path, or by its type and numbers as cgroups write them.
    pub fn use_device(&mut self, setting: &str, device: &str) {
        match device.trim_end_matches('/') {
            // Every system container has it.
            "/dev/net/tun" | "/dev/net" | "c 10:200" => {}
            "/dev/fuse" | "c 10:229" => self.portable.fuse = true,
            _ => self.lose(Weight::Breaks, setting, device, NO_DEVICES),
        }
    }

    /// Takes a folder or device of the old host that was mounted at `path`.
    pub fn mount(&mut self, setting: &str, source: &str, path: &str, kind: MountKind) {
        let path = format!("/{}", path.trim_matches('/'));
        let below = |top: &str| [source, &path].into_iter().find(|it| Path::new(it).starts_with(top));
        if let Some(device) = below("/dev") {
            return self.use_device(setting, device);
        }
        if let Some(kernel_files) = below("/sys").or(below("/proc")) {
            return self.lose(Weight::Changes, setting, kernel_files, NO_KERNEL_FILES);
        }
        self.mounts.push(Mount { setting: setting.to_owned(), source: source.to_owned(), path, kind });
    }

    pub fn disconnect(&mut self) {
        self.disconnected.append(&mut self.interfaces);
    }
}

impl Limit {
    /// Returns the limit that `text` was read as. All products take 0 for no limit.
    pub fn new(text: &str, number: Option<u64>) -> Limit {
        match number {
            Some(0) => Limit::None,
            Some(number) => Limit::Of(number),
            None => Limit::Other(text.to_owned()),
        }
    }

    pub fn number(&self) -> Option<u64> {
        if let Limit::Of(number) = self { Some(*number) } else { None }
    }

    /// Adds a further limit of the same resource; the lower one counts.
    pub fn tighten(&mut self, other: Limit) {
        match (&*self, other) {
            (Limit::Of(own), Limit::Of(other)) => *self = Limit::Of(other.min(*own)),
            (_, Limit::None) | (Limit::Other(_), _) => {}
            (_, other) => *self = other,
        }
    }
}

impl Addressing {
    pub fn has_fixed(&self, is_ipv4: bool) -> bool {
        self.addresses.iter().any(|it| it.ip.is_ipv4() == is_ipv4)
    }

    pub fn gateway(&self, is_ipv4: bool) -> Option<IpAddr> {
        self.gateways.iter().copied().find(|it| it.is_ipv4() == is_ipv4)
    }

    /// Whether it needs a network that gives it an address.
    pub fn is_dynamic(&self) -> bool {
        self.asks_dhcp || self.is_ipv4_unknown || self.addresses.is_empty()
    }
}

/// Reads `ADDRESS`, `ADDRESS/BITS` and `ADDRESS/NETMASK`.
impl std::str::FromStr for Address {
    type Err = ();

    fn from_str(text: &str) -> Result<Address, ()> {
        let (ip, mask) = text.trim().split_once('/').unwrap_or((text.trim(), ""));
        let ip: IpAddr = ip.parse().map_err(drop)?;
        let bits = mask.parse::<std::net::Ipv4Addr>().map(|mask| mask.to_bits().leading_ones() as u8);
        let prefix = bits.ok().or(mask.parse().ok()).filter(|bits| *bits <= if ip.is_ipv4() { 32 } else { 128 });
        if prefix.is_some() || mask.is_empty() { Ok(Address { ip, prefix }) } else { Err(()) }
    }
}

impl fmt::Display for Address {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.prefix {
            Some(prefix) => write!(f, "{}/{prefix}", self.ip),
            None => self.ip.fmt(f),
        }
    }
}

/// Returns as much of a value as fits a remark.
pub fn shortened(value: &str) -> String {
    let shown: String = value.trim().chars().take_while(|it| *it != '\n').take(VALUE_MAX).collect();
    if shown == value.trim() { shown } else { shown + " …" }
}

/// Whether a setting is switched on, in any of the spellings of these products.
pub fn is_on(value: &str) -> bool {
    ["1", "true", "yes", "on"].iter().any(|word| value.eq_ignore_ascii_case(word))
}

/// Splits a list at blanks, commas and semicolons.
pub fn items(list: &str) -> impl Iterator<Item = &str> {
    list.split([' ', '\t', ',', ';']).filter(|item| !item.is_empty())
}
