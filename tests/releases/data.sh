#!/bin/bash
# Fills a practice cluster of a release, notes its answers, cuts its power, and packs what its machines have stored.
# `make` runs this in namespaces of its own: data.sh LEVEL FOLDER SCRATCH.
set -euo pipefail
level=$1 out=$2 scratch=$3
# The stored state names this place, and the tests unpack it there.
dir=/srv/quorate
mkdir -p "$out" "$scratch"/{bin,quorate,answers}
# FOLDER may lie below /srv.
cd "$out"
mount --bind "$scratch" /srv
ip link set lo up
tar -C /srv/bin -xf programs.tar.zst
unset "${!QUORATE_@}"
export PATH=/srv/bin:$PATH QUORATE_DEV_DIR=$dir/play

q() { quoratectl --timeout 90s "$@"; }

trap 'q dev down' EXIT
trap 'exit 1' INT TERM
QUORATE_SERVERS=$(q dev up | sed -n 's/.*--server \([^ ]*\) .*/\1/p' | sed -n 1p)
export QUORATE_SERVERS
questions=('container list' 'container snapshots web' 'cluster settings' 'cluster status' 'storage list' 'network list'
    'template list' 'node list' events)
stored=(play images)

mkdir -p $dir/images $dir/site/bin
cp "$(command -v busybox)" $dir/site/bin/
echo hello >$dir/site/index.html
q storage add images --loop $dir/images --size 64MiB
q template import site --from $dir/site --storage shared
q network add lan --subnet 10.78.0.0/24 --bridge br0 --pool 10.78.0.100-10.78.0.199
sleeps=(-- /bin/busybox sleep 1000000)
usual=(--template site --memory 64MiB --cpu 100m)
q container run web "${usual[@]}" --storage shared --env 'GREETING=héllo wörld' --annotation owner=ops \
    --apart front --probe 'exec:/bin/busybox true' --probe-every 10s "${sleeps[@]}"
q container run web-2 "${usual[@]}" --storage shared --apart front --priority 800 --preferred-owner node-2 \
    --restart always:5/30m --failovers 2/6h "${sleeps[@]}"
q container run box "${usual[@]}" --storage images --disk 80MiB --pids-max 100 --io-weight 200 "${sleeps[@]}"
q container run users "${usual[@]}" --storage shared --user-namespace --class best-effort \
    --on-quorum-loss keep "${sleeps[@]}"
q container create off "${usual[@]}" --storage shared --network lan --publish 8080:80 -- /bin/busybox httpd -f -h /
if ((level >= 12)); then
    q group add shop --prefer node-1/node-2
    q container run db "${usual[@]}" --storage shared --group shop "${sleeps[@]}"
    q container run front "${usual[@]}" --storage shared --group shop --after db --moves never "${sleeps[@]}"
    q service add www --address lan=10.78.0.80 --port 80,affinity=client --port 53/udp --no-wait
    q container create www-1 "${usual[@]}" --storage shared --network lan --service www,weight=80 "${sleeps[@]}"
    q disk add data --storage shared --size 64MiB
    q container create holder "${usual[@]}" --storage shared --shared-disk data=/srv,rank=1 "${sleeps[@]}"
    q container run system "${usual[@]}" --storage shared --privileges system --stop-grace 1s "${sleeps[@]}"
    questions+=('group list' 'service list' 'disk list')
fi
q container stop web --wait
q container snapshot web before
q container clone web web-copy --snapshot before
q container start web
if ((level >= 15)); then
    mkdir -p $dir/media $dir/own $dir/vault
    echo 'only for tests' >$dir/vault-password
    q folder add media $dir/media --mount-point /
    q storage add own --local $dir/own
    q template sync site --storage own
    q container run player "${usual[@]}" --storage shared --folder media=/media "${sleeps[@]}"
    q container run paused "${usual[@]}" --storage own --on-quorum-loss pause "${sleeps[@]}"
    q notify add pager program:pager --severity critical
    q backup target add vault $dir/vault --password-file $dir/vault-password
    q container run old-name "${usual[@]}" --storage shared "${sleeps[@]}"
    for c in web box system old-name; do q container exec $c -- /bin/busybox sh -c "echo saved-$c >/data/mark"; done
    q backup now
    q container rename old-name new-name
    questions+=('folder list')
    stored+=(media own vault vault-password)
fi
if ((level >= 16)); then
    q container run guarded "${usual[@]}" --storage shared --protected "${sleeps[@]}"
    q backup set guarded --exclude /data/cache
    q container run deleted "${usual[@]}" --storage shared --stop-grace 1s "${sleeps[@]}"
    q container exec deleted -- /bin/busybox sh -c 'echo saved-deleted >/data/mark'
    q container delete deleted
fi
if ((level >= 18)); then
    q network set lan --name-server 10.78.0.1 --search-domain lab.test
    q container run replaced "${usual[@]}" --storage shared --moves restart --stop-grace 1s "${sleeps[@]}"
    q container snapshot replaced first
    q snapshot restore replaced first --restart
    q backup pin "$(q backup list web -o json | sed -n 's/^ *"id": "\(.*\)",$/\1/p' | sed -n 1p)" --note audit
fi
q container hold web-2 --reason repair
q cluster settings --tolerate 1
q cluster settings --restarts 5/30m --class best-effort
q node cordon node-3

# The last reports of the nodes must arrive first, or the stored state would be newer than the answers.
sleep 15
q get -o yaml >/srv/answers/manifest.yaml
for question in "${questions[@]}"; do
    read -ra words <<<"$question"
    q "${words[@]}" -o json >"/srv/answers/${question// /-}.json"
done
grep -qE "^  \"featureLevel\": \"?$level\b" /srv/answers/cluster-status.json || { echo "its feature level is not $level" >&2; exit 1; }
# This field is not stored, and differs while the nodes are off.
sed -i '/"fencingHeldBack"/d' /srv/answers/node-list.json
for machine in machine-{1..4}; do q dev kill "$machine"; done

cp -r /srv/answers .
tar --zstd -C $dir --exclude={'*.log',{dev,machine,root,running}.json,agent/run} -c "${stored[@]}" >data.new
mv data.new data.tar.zst
