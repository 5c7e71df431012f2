//! Tells whether this is a virtual machine.

use std::fs;

/// Returns the name of the hypervisor; empty on a physical machine.
pub fn name() -> String {
    let files =
        ["/sys/hypervisor/type", "/sys/class/dmi/id/sys_vendor", "/sys/class/dmi/id/product_name", "/proc/cpuinfo"];
    let [kind, vendor, product, processors] = files.map(|path| fs::read_to_string(path).unwrap_or_default());
    name_from(kind.trim(), vendor.trim(), product.trim(), &processors)
}

/// The firmware names most hypervisors. An x86 processor only tells that there is one, and one of ARM tells nothing.
fn name_from(kind: &str, vendor: &str, product: &str, processors: &str) -> String {
    const VENDORS: [(&str, &str); 9] = [
        ("QEMU", "KVM"),
        ("Red Hat", "KVM"),
        ("VMware", "VMware"),
        ("innotek", "VirtualBox"),
        ("Xen", "Xen"),
        ("Amazon EC2", "Amazon EC2"),
        ("Google", "Google Compute Engine"),
        ("Parallels", "Parallels"),
        ("DigitalOcean", "DigitalOcean"),
    ];
    let flags = processors.lines().find(|line| line.starts_with("flags"));
    let flagged = flags.map(|flags| flags.split_whitespace().any(|flag| flag == "hypervisor"));
    if !kind.is_empty() {
        return kind.to_owned();
    }
    // This vendor has physical and virtual machines.
    let physical = product.contains(".metal") || flagged == Some(false);
    if physical {
        return String::new();
    }
    let named = VENDORS.iter().find(|(mark, _)| vendor.starts_with(mark) || product.starts_with(mark));
    let hyper_v = vendor.starts_with("Microsoft") && product.starts_with("Virtual Machine");
    let unnamed = if flagged.is_some() { "an unnamed hypervisor" } else { "" };
    named.map_or(if hyper_v { "Hyper-V" } else { unnamed }, |(_, name)| name).to_owned()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn virtual_machines_are_told_from_those_that_can_be_touched() {
        let virt = "processor: 0\nflags\t\t: fpu vme hypervisor lahf_lm\n";
        let bare = "processor: 0\nflags\t\t: fpu vme lahf_lm\n";
        assert_eq!(name_from("", "QEMU", "Standard PC", virt), "KVM");
        assert_eq!(name_from("xen", "", "", bare), "xen");
        assert_eq!(name_from("", "Microsoft Corporation", "Virtual Machine", virt), "Hyper-V");
        assert_eq!(name_from("", "", "", virt), "an unnamed hypervisor");
        assert_eq!(name_from("", "Amazon EC2", "m7i.metal-24xl", virt), "");
        assert_eq!(name_from("", "Dell Inc.", "PowerEdge", bare), "");
        let arm = "processor: 0\nFeatures\t: fp asimd\n";
        assert_eq!(name_from("", "Amazon EC2", "m7g.large", arm), "Amazon EC2");
        assert_eq!(name_from("", "Ampere", "Mt. Jade", arm), "");
    }
}
