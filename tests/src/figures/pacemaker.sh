#!/bin/bash
# Sets up Pacemaker and DRBD on a booted machine: `pacemaker.sh STEP default|tuned CONTAINER...`. The steps are the
# functions at the end. m1 and m2 have the data, m1 runs the containers, and m3 only votes.
#
# `default` is the set-up of "Clusters from Scratch" and of the DRBD 8.4 User's Guide, with no timer or limit changed
# that delays a failover. `tuned` changes what the manuals allow for a quicker one.
set -euo pipefail
step=$1 profile=$2 containers=("${@:3}") machine=${HOSTNAME#m}

totem='' net='' properties=() agent=() notify=true
if [ "$profile" = tuned ]; then
    # corosync.conf(5): a lost node is noticed after `token`, and the new membership forms after `consensus`, which follows
    # as 1.2 times that. The manual names no lowest value; this one tolerates a shorter stall than any of Quorate's leases.
    totem+=$'token: 500\n'
    # corosync.conf(5): knet's timers would shrink with the token, and its links would flap. These are the defaults of two nodes.
    totem+=$'interface {\nlinknumber: 0\nknet_ping_interval: 750\nknet_ping_timeout: 1500\n}\n'
    # corosync.conf(5): the third node would add 650 ms to the token.
    totem+=$'token_coefficient: 0\n'
    # drbd.conf(5): a secondary would take up to 10 s to miss its primary. Quorate sets the same interval.
    net='ping-int 1;'
    # Pacemaker Explained: `reboot` also waits until the outlet is on again.
    properties+=(stonith-action=off)
    # Pacemaker Explained: a node runs two actions for each core, and fewer under load, though many actions only wait.
    properties+=(node-action-limit=100 load-threshold=10000% batch-limit=-1)
    # The metadata of ocf:linbit:drbd allows this. Each notification is one more call of the agent.
    notify=false agent+=(ignore_missing_notifications=true)
fi

# Pauses a wait, and fails after five minutes. Its output tells the lab that the step is alive.
pause() {
    echo
    sleep 1
    ((SECONDS < 300))
}

start_corosync() {
    {
        printf 'totem {\nversion: 2\ncluster_name: lab\n%s}\n' "$totem"
        printf 'logging {\nto_syslog: yes\n}\nquorum {\nprovider: corosync_votequorum\n}\nnodelist {\n'
        for node in 1 2 3; do printf 'node {\nname: m%s\nnodeid: %s\nring0_addr: 10.9.1.%s\n}\n' $node $node $node; done
        echo '}'
    } >/etc/corosync/corosync.conf
    systemctl start corosync
}

# Each container gets a partition of the size of Quorate's volumes.
start_drbd() {
    # Debian 13's handler cannot read the node states of Pacemaker 2.1.7 and later, and would wait 90 s for a node that
    # is fenced already. This does what commit 7506d0ee of drbd-utils does.
    # shellcheck disable=SC2016 # the handler expands these
    sed -i '/# if it is not enabled, no point in waiting for it/i\
        case $in_ccm in 0) in_ccm=false ;; [1-9]*) in_ccm=true ;; esac\
        case $crmd in 0) crmd=offline ;; [1-9]*) crmd=online ;; esac' /usr/lib/drbd/crm-fence-peer.sh
    grep -q 'in 0) crmd=offline' /usr/lib/drbd/crm-fence-peer.sh
    { echo 'label: gpt' && printf ',128MiB\n%.0s' "${containers[@]}"; } | sfdisk --quiet --wipe-partitions always /dev/vdb
    for index in "${!containers[@]}"; do
        cat <<END
resource ${containers[index]} {
    device minor $index;
    disk /dev/vdb$((index + 1));
    meta-disk internal;
    net { protocol C; $net }
    disk { fencing resource-and-stonith; }
    handlers {
        fence-peer "/usr/lib/drbd/crm-fence-peer.sh --role Promoted";
        after-resync-target "/usr/lib/drbd/crm-unfence-peer.sh";
    }
    on m1 { address 10.9.1.1:$((7700 + index)); }
    on m2 { address 10.9.1.2:$((7700 + index)); }
}
END
    done >/etc/drbd.d/containers.res
    udevadm settle
    modprobe drbd
    drbdadm create-md --force all
    drbdadm up all
}

# The containers share one root folder. Their recorder reports the number of its machine as its epoch.
install_containers() {
    mkdir -p /srv/root
    curl -sSf http://files.lab.test/records.tar | tar -xC /srv/root
    for index in "${!containers[@]}"; do
        local name=${containers[index]}
        mkdir -p "/srv/$name/data"
        printf 'address add 10.9.1.%s/24 dev eth0\nlink set eth0 up\nlink set lo up\n' $((100 + index)) >"/srv/$name/inside"
        printf 'netns add %s\nlink add name %s up master br0 type veth peer name eth0 netns %s\n' "$name"{,,} >"/srv/$name/outside"
        cat >"/srv/$name/config.json" <<END
{
    "ociVersion": "1.0.0", "hostname": "$name", "root": {"path": "/srv/root"},
    "process": {
        "args": ["/bin/records", "$name", "/data", "10"], "env": ["QUORATE_EPOCH=$machine"],
        "cwd": "/", "user": {"uid": 0, "gid": 0}
    },
    "mounts": [
        {"destination": "/proc", "type": "proc", "source": "proc"},
        {"destination": "/dev", "type": "tmpfs", "source": "tmpfs"},
        {"destination": "/data", "type": "bind", "source": "/srv/$name/data", "options": ["bind"]}
    ],
    "linux": {
        "cgroupsPath": "/$name", "resources": {"memory": {"limit": 67108864}},
        "namespaces": [
            {"type": "pid"}, {"type": "ipc"}, {"type": "uts"}, {"type": "mount"},
            {"type": "network", "path": "/run/netns/$name"}
        ]
    }
}
END
    done
    # A systemd unit would be slower: Pacemaker reloads systemd for each start, and looks at the result only 2 s later.
    install -D /dev/stdin /usr/lib/ocf/resource.d/lab/container <<'END'
#!/bin/sh -e
name=${OCF_RESOURCE_INSTANCE%-container}
runs() { crun kill "$name" 0 2>/dev/null; }
case $1 in
start)
    if runs; then exit 0; fi
    ip -batch "/srv/$name/outside"
    ip -netns "$name" -batch "/srv/$name/inside"
    crun run --detach --bundle "/srv/$name" "$name" </dev/null >"/srv/$name/log" 2>&1 ;;
stop)
    crun delete --force "$name"
    [ ! -e "/run/netns/$name" ] || ip netns delete "$name" ;;
monitor) runs || exit 7 ;;
meta-data) echo '<resource-agent name="container"><version>1.1</version><parameters/><actions/></resource-agent>' ;;
*) exit 3 ;;
esac
END
}

# Prints the element $1 with the id $2, and an nvpair for each further NAME=VALUE.
pairs() {
    echo "<$1 id='$2'>"
    for pair in "${@:3}"; do echo "<nvpair id='$2-${pair%%=*}' name='${pair%%=*}' value='${pair#*=}'/>"; done
    echo "</$1>"
}

# The intervals of the monitors are those of the guides. No action comes near its time limit.
resources() {
    echo "<primitive id='switch' class='stonith' type='fence_eps'>"
    pairs instance_attributes switch-options ip=10.9.1.254:8080 'pcmk_host_map=m1:01;m2:02;m3:03'
    echo "<operations><op id='switch-monitor' name='monitor' interval='60s'/></operations></primitive>"
    for index in "${!containers[@]}"; do
        local name=${containers[index]}
        cat <<END
<clone id='$name-clone'>
    $(pairs meta_attributes "$name-meta" promotable=true promoted-max=1 promoted-node-max=1 clone-max=2 clone-node-max=1 notify=$notify)
    <primitive id='$name-drbd' class='ocf' provider='linbit' type='drbd'>
        $(pairs instance_attributes "$name-drbd-options" "drbd_resource=$name" "${agent[@]}")
        <operations>
            <op id='$name-promoted' name='monitor' interval='29s' role='Promoted'/>
            <op id='$name-unpromoted' name='monitor' interval='31s' role='Unpromoted'/>
        </operations>
    </primitive>
</clone>
<group id='$name'>
    <primitive id='$name-files' class='ocf' provider='heartbeat' type='Filesystem'>
        $(pairs instance_attributes "$name-files-options" "device=/dev/drbd$index" "directory=/srv/$name/data" fstype=ext4)
        <operations><op id='$name-files-monitor' name='monitor' interval='20s'/></operations>
    </primitive>
    <primitive id='$name-container' class='ocf' provider='lab' type='container'>
        <operations><op id='$name-container-monitor' name='monitor' interval='60s'/></operations>
    </primitive>
</group>
END
    done
}

constraints() {
    # The fence device need not move if it runs on the witness.
    echo "<rsc_location id='switch-place' rsc='switch' node='m3' score='100'/>"
    echo "<rsc_location id='witness' rsc-pattern='!^switch$' node='m3' score='-INFINITY' resource-discovery='never'/>"
    for name in "${containers[@]}"; do
        echo "<rsc_colocation id='$name-with' rsc='$name' with-rsc='$name-clone' with-rsc-role='Promoted' score='INFINITY'/>"
        echo "<rsc_order id='$name-after' first='$name-clone' first-action='promote' then='$name' then-action='start'/>"
    done
}

# The first step, on every machine.
prepare() {
    systemctl stop quorated
    start_corosync
    [ "$machine" = 3 ] || { start_drbd && install_containers; }
}

# The second step, on the machine that is to be the DC. The first node with Pacemaker stays the DC when others join.
elect() {
    systemctl start pacemaker
    # The first node would wait 20 s for a DC. `configure` removes this setting.
    until crm_attribute --name dc-deadtime --update 2s; do pause; done
    until crmadmin --dc_lookup --timeout 1s | grep -q "$HOSTNAME"; do pause; done
}

# The third step, on m1, once Pacemaker runs everywhere. Pacemaker adopts what runs, which shortens the set-up.
configure() {
    for index in "${!containers[@]}"; do
        drbdsetup wait-connect "$index"
        drbdsetup new-current-uuid "$index" --clear-bitmap
        drbdsetup primary "$index"
        mkfs.ext4 -q -F -b 4096 -E nodiscard "/dev/drbd$index"
        mount "/dev/drbd$index" "/srv/${containers[index]}/data"
        OCF_RESOURCE_INSTANCE=${containers[index]} /usr/lib/ocf/resource.d/lab/container start
        echo "${containers[index]} runs"
    done
    until [ "$(crm_mon --output-as xml | grep -c '<node name.* online="true"')" = 3 ]; do pause; done
    cat >/root/configuration.xml <<END
<configuration>
    <crm_config>$(pairs cluster_property_set cib-bootstrap-options "${properties[@]}")</crm_config>
    $(cibadmin --query --scope nodes)
    <resources>$(resources)</resources>
    <constraints>$(constraints)</constraints>
    <rsc_defaults>$(pairs meta_attributes stay resource-stickiness=100)</rsc_defaults>
    <op_defaults>$(pairs meta_attributes limits timeout=100s)</op_defaults>
</configuration>
END
    cibadmin --replace --scope configuration --xml-file /root/configuration.xml
}

# Waits, on m1, until Pacemaker has nothing left to do, and fails unless every container could move at once.
await_idle() {
    until crmadmin --status "$(crmadmin --dc_lookup --quiet)" | grep S_IDLE; do pause; done
    crm_resource --wait
    crm_verify --live-check --verbose
    [ "$(grep -c 'cs:Connected ro:Primary/Secondary ds:UpToDate/UpToDate' /proc/drbd)" = ${#containers[@]} ]
    if crm_mon --output-as xml | grep '<failure '; then exit 1; fi
}

# Waits, on every machine, until the load of the set-up no longer throttles Pacemaker. On one core that begins at a load
# average of 0.58. Load that remains after two minutes is Pacemaker's own.
await_unthrottled() {
    # Pacemaker looks at the load every 30 s, and then also counts the work of its CIB daemon since the last look.
    while ((SECONDS < 31)); do pause; done
    while ((SECONDS < 120)); do
        mode=$(grep 'New throttle mode' /var/log/pacemaker/pacemaker.log | tail -1 || true)
        read -r load _ </proc/loadavg
        echo "$load $mode"
        [[ $mode == *mode:\ @(low|medium|high|extreme)* || ($profile = default && $((10#${load/./})) -gt 57) ]] || return 0
        sleep 3
    done
}

"$step"
