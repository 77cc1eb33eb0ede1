# The steps that `loggos setup` and `loggos upgrade` run on a machine, as root. They need only a POSIX shell and util-linux,
# because the machine may have no Python yet, and because going back must not depend on a version of Loggos that has failed.
#
# machine.py sends this text and one call of `run_step` to the standard input of `sh`. Arguments are therefore in no process's
# command line unless a step passes them on, and secrets are passed on only in the environment. Every step can be repeated.
# A line that begins with "loggos: " is shown to the user, and one that begins with "{" is the step's result.

CURRENT=/opt/loggos # versions.py describes this layout
VERSIONS=/opt/loggos-versions
FORMER=$VERSIONS/former
UNFINISHED=$VERSIONS/unfinished # names the action, init, join or move, that has yet to succeed
PACKAGES=$VERSIONS/packages # names the packages whose installation has yet to succeed
ARRIVING=$VERSIONS/arriving # names the packages that apt is adding for --package, with their dependencies
POLICY=/usr/sbin/policy-rc.d # says whether a package may start its service
POLICY_LINK=/run/loggos-policy-rc.d
RESTORE_FLAGS=$VERSIONS/restore-flags # has the arguments that gave the machine its node, one on each line
PYTHON=3.14 # as in facts.py
PYTHONS=/opt/loggos-python # has uv, and the Python that it has installed
LOCK=/run/loggos-setup.lock
UNIT=/etc/systemd/system/loggos.service

# Runs one step at a time, and to its end, also if the connection is lost: the second `cat` then takes the output.
run_step() {
    export PATH=/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin LC_ALL=C.UTF-8
    unset LOGGOS_PROFILE LOGGOS_CLUSTER PYTHONPATH
    umask 022
    cd /
    {
        printf '\nloggos-step-begins\n' # the login shell may have left a line unfinished
        exec 9>"$LOCK"
        if ! flock -n 9; then
            note "waiting for a step of an earlier command"
            flock 9 # the limits of that step bound the wait
        fi
        (
            set -eu
            "$@"
        ) 9>&-
        printf '\nloggos-exit-code %s\n' "$?"
    } </dev/null 2>&1 | {
        cat
        cat >/dev/null
    }
}

note() { echo "loggos: $*"; }
has() { command -v "$1" >/dev/null; }
loggos() { "$CURRENT/bin/python" -P -m loggos "$@"; }

config_directory() {
    found=$(sed -n 's|^ExecStart=.* -m loggos node --config "\(.*\)/node.toml"$|\1|p' "$UNIT" 2>/dev/null) || true
    echo "${found:-/etc/loggos}"
}

is_suitable() {
    check='import ensurepip, sys; sys.exit(sys.version_info < (3, 14) or sys.version_info.releaselevel != "final")'
    setpriv --reuid=65534 --regid=65534 --clear-groups "$1" -I -c "$check" 2>/dev/null # as nobody, since tasks must read it too
}

# Prints an interpreter for Loggos. A machine keeps the one that it has been using. uv's link follows its patch releases.
find_python() {
    for python in "$PYTHONS/cpython-$PYTHON"-*/bin/python3; do
        if ! test -e "$PYTHONS/unfinished" && is_suitable "$python"; then
            echo "$python"
            return
        fi
    done
    for name in "$CURRENT/bin/python" "python$PYTHON" python3 python3.15; do
        if python=$(readlink -e "$(command -v "$name")") && is_suitable "$python"; then
            echo "$python"
            return
        fi
    done
}

# Prints an interpreter of any version with which pip can install uv.
find_any_python() {
    for python in python3 "$(readlink -e "$CURRENT/bin/python")"; do
        if "$python" -c 'import ensurepip' 2>/dev/null; then
            command -v "$python"
            return
        fi
    done
}

# --- reading ---------------------------------------------------------------------------------------------------------------------

# At a rented machine's first boot, cloud-init installs packages, changes apt's sources and the network, and grows the disk, while
# SSH already works. It begins before sshd, so one that has not started never will. An "error" can also be that of a running one.
await_cloud_init() {
    has cloud-init || return 0
    case $(cloud-init status 2>/dev/null) in
    *"status: running"*) note "waiting for cloud-init" ;;
    *"status: error"*) ;;
    *) return 0 ;;
    esac
    code=0
    timeout "$1" cloud-init status --wait >/dev/null 2>&1 || code=$?
    case $code in
    1) note 'cloud-init has failed, so the machine may be incomplete: see `cloud-init status --long`' ;;
    124)
        echo "cloud-init still runs after $1 s: see /var/log/cloud-init-output.log, and let it finish or end what it waits for"
        return 1
        ;;
    esac
}

# Prints the lines that facts.py reads.
inspect() {
    test -e "$UNIT" || await_cloud_init 1800
    set +eu
    exec 2>/dev/null
    . /etc/os-release
    fact system "$ID $VERSION_ID"
    fact identity "$(cat /proc/sys/kernel/random/boot_id) $(readlink /proc/self/ns/net)"
    fact python "$(find_python)"
    fact any_python "$(find_any_python)"
    fact free_mib "$(df -Pm /opt | awk 'NR == 2 { print $4 }')"
    test -d /run/systemd/system && fact program systemd
    has nft && fact program nft
    has runc && fact program runc
    has buildah && fact program buildah
    has pgbouncer && fact program pgbouncer
    has redis-server && fact program redis-server
    { has postgres || ls /usr/lib/postgresql/*/bin/postgres >/dev/null; } && fact program postgres
    installed_packages | sed 's/^/fact debian_package /'
    inspect_installation
    inspect_node
    return 0
}

inspect_installation() {
    fact build "$(basename "$(readlink "$CURRENT")")"
    fact used_mib "$(du -sm "$CURRENT/" | cut -f1)"
    test -L "$FORMER" && fact is_switching yes
    for entry in "$CURRENT"/* "$CURRENT"/.[!.]*; do
        test -e "$entry" && fact entry "${entry##*/}"
    done
    # An environment whose Python was changed by hand also has the packages of the former one.
    minor=$("$CURRENT/bin/python" -I -c 'import sys; print("%d.%d" % sys.version_info[:2])')
    fact node_python "$minor"
    for metadata in "$CURRENT/lib/python$minor"*/site-packages/*.dist-info; do
        test -d "$metadata" && fact package "${metadata##*/}"
        test -e "$metadata/REQUESTED" && fact requested "${metadata##*/}"
        test -e "$metadata/direct_url.json" && fact unindexed "${metadata##*/}"
    done
    sed -n 's/^Requires-Dist: /fact requires /p' "$CURRENT/lib/python$minor"*/site-packages/loggos-*.dist-info/METADATA
}

inspect_node() {
    directory=$(config_directory)
    fact unit "$(grep -m 1 '^ExecStart=' "$UNIT")"
    fact unfinished "$(cat "$UNFINISHED")"
    fact restored "$(cat "$directory/restore.done")"
    systemctl is-active --quiet loggos && fact is_running yes
    systemctl is-active --quiet loggos-firewall && fact has_firewall yes
    prefixed "fact restore_flag" "$RESTORE_FLAGS"
    prefixed "fact config" "$directory/node.toml"
    prefixed "fact ca" "$directory/secrets/ca.pem"
}

installed_packages() { dpkg-query --show --showformat='${db:Status-Status} ${Package}\n' | sed -n 's/^installed //p'; }
fact() { printf 'fact %s %s\n' "$1" "$2"; }
# Unlike sed, awk ends the last line of a file that has no final newline.
prefixed() { awk -v prefix="$1" '{ print prefix, $0 }' "$2"; }

# A failed check is a result, and no failure of this step.
doctor() { loggos doctor --json || test $? = 1; }
members() { loggos members "$@" --config-dir "$(config_directory)" --json; }
cluster_packages() { "$CURRENT/bin/python" -P -m loggos.cli.packages --config-dir "$(config_directory)" "$@"; }
admin_profile() { prefixed profile "$(config_directory)/admin.profile" 2>/dev/null || true; }

# --- installing ------------------------------------------------------------------------------------------------------------------

# A machine that was just rented often still runs its first updates, which take up to ten minutes.
when_unlocked() {
    for _ in $(seq 60); do
        output=$("$@" 2>&1) && return
        case $output in
        *"Could not get lock"* | *"locked by another process"*) note "waiting for another package manager" && sleep 10 ;;
        *) break ;;
        esac
    done
    echo "$output"
    return 1
}

apt_install() { when_unlocked apt-get -q -y -o Dpkg::Options::=--force-confdef -o Dpkg::Options::=--force-confold install "$@"; }

# Stops and disables the services and sockets of packages. Templates have no state of their own.
disable_services() {
    names='s,^(/usr)?/lib/systemd/system/([^/@]+\.(service|socket))$,\2,p; s,^/etc/init\.d/([^/@]+)$,\1.service,p'
    for unit in $(dpkg-query --listfiles "$@" 2>/dev/null | sed -En "$names" | sort -u); do
        if test "$(systemctl is-enabled "$unit" 2>/dev/null)" = enabled || systemctl is-active --quiet "$unit"; then
            systemctl disable --quiet --now "$unit"
            echo "$unit"
        fi
    done
}

# Loggos starts the databases itself. A server that the machine had before is not in the arguments, and so keeps running.
install_packages() {
    export DEBIAN_FRONTEND=noninteractive NEEDRESTART_SUSPEND=1
    mkdir -p "$VERSIONS"
    echo "$@" >>"$PACKAGES"
    sync -f "$VERSIONS"
    # shellcheck disable=SC2046
    set -- $(cat "$PACKAGES") # with those of an interrupted run, whose programs may already exist
    if test $# != 0; then
        when_unlocked dpkg --force-confdef --force-confold --configure -a
        when_unlocked apt-get -q update
    fi
    usual=
    image_tools=
    for package; do
        case $package in
        runc | buildah | netavark) image_tools="$image_tools $package" ;;
        *) usual="$usual $package" ;;
        esac
    done
    # shellcheck disable=SC2086
    {
        test -z "$usual" || apt_install --fix-broken $usual
        # These recommend much that Loggos does not use, and must not displace a Docker that the machine has.
        test -z "$image_tools" || apt_install --no-install-recommends --no-remove $image_tools
    }
    for package; do
        case $package in
        postgresql | redis-server) systemctl disable --now "$package" ;;
        pgbouncer) disable_services "$package" ;;
        esac
    done
    rm "$PACKAGES"
}

# Prints those of the packages that are not fully installed.
lacking() {
    installed=$(installed_packages 2>/dev/null)
    for package; do
        echo "$installed" | grep -qxF -- "$package" || echo "$package"
    done
}

# Without Pattern-Only, apt takes an unknown name with a dot or a plus for a regular expression.
apt_add() { apt_install -o APT::Cmd::Pattern-Only=true -o Dpkg::Use-Pty=0 --no-install-recommends --no-remove "$@"; }

# Fails unless apt could install the packages of --package. The names are valid ones, so the shell may split lists of them.
check_further_packages() {
    export DEBIAN_FRONTEND=noninteractive NEEDRESTART_SUSPEND=1
    if ! has apt-get; then
        echo "this machine has no apt: install what Debian calls $* yourself, and start its node with \`loggos join\`"
        return 1
    fi
    if test -e "$ARRIVING"; then settle_arrivals; fi
    # shellcheck disable=SC2046
    set -- $(lacking "$@")
    test $# != 0 || return 0
    when_unlocked apt-get -q update
    for package; do
        # This also rejects a virtual package, and "git+", which to apt means "install git".
        if ! apt-cache -o APT::Cmd::Pattern-Only=true show "$package" 2>/dev/null | grep -qxF "Package: $package"; then
            echo "apt has no package $package on this machine: look for its name with \`apt search\`, or add its repository"
            case $package in
            postgresql-*) echo "postgresql.org/download has a repository with further versions and extensions of PostgreSQL" ;;
            esac
            return 1
        fi
    done
    apt_add --simulate "$@"
}

# Installs the packages of --package for their programs, so their services neither start nor stay enabled.
install_further_packages() {
    export DEBIAN_FRONTEND=noninteractive NEEDRESTART_SUSPEND=1
    # shellcheck disable=SC2046
    set -- $(lacking "$@")
    test $# != 0 || return 0
    note "installing $*"
    apt_add --simulate "$@"
    mkdir -p "$VERSIONS"
    # An upgrade has the present version in brackets before the parenthesis.
    echo "$output" | sed -n 's/^Inst \([^ ]*\) (.*/\1/p' >"$ARRIVING"
    sync -f "$VERSIONS"
    forbid_services
    code=0
    apt_add "$@" || code=$?
    settle_arrivals
    return "$code"
}

# The link leads through /run, so that it has no effect after a power cut. A policy of the machine's owner stays in force.
forbid_services() {
    printf '#!/bin/sh\nexit 101\n' >"$VERSIONS/policy-rc.d"
    chmod +x "$VERSIONS/policy-rc.d"
    ln -sfn "$VERSIONS/policy-rc.d" "$POLICY_LINK"
    test -e "$POLICY" || test -L "$POLICY" || ln -s "$POLICY_LINK" "$POLICY"
}

# Ends an installation, also one that has failed or was interrupted. A half-installed package would fail every later run of apt.
# shellcheck disable=SC2046,SC2086
settle_arrivals() {
    forbid_services
    arrivals=$(cat "$ARRIVING")
    when_unlocked dpkg --force-confdef --force-confold --configure -a >/dev/null || true
    broken=$(lacking $arrivals)
    test -z "$broken" || when_unlocked dpkg --remove --force-remove-reinstreq $broken || true
    if test "$(readlink "$POLICY")" = "$POLICY_LINK"; then rm "$POLICY"; fi
    disabled=$(disable_services $arrivals)
    test -z "$disabled" || note "these units stay off, unless you run \`systemctl enable --now\` for them:" $disabled
    rm "$ARRIVING"
}

# The mark makes the next run replace what a power cut has left.
install_python() {
    test -z "$(find_python)" || return 0
    note "installing Python $PYTHON with uv"
    mkdir -p "$PYTHONS"
    touch "$PYTHONS/unfinished"
    sync -f "$PYTHONS"
    if ! { create_environment "$(find_any_python)" "$PYTHONS/uv" && pip_install "$PYTHONS/uv" 'uv>=0.13'; }; then
        echo "Loggos needs Python $PYTHON, and pip cannot install uv, which downloads it: name a package index in /etc/pip.conf"
        return 1
    fi
    if ! nice "$PYTHONS/uv/bin/uv" python install --quiet --no-cache --no-bin --reinstall --compile-bytecode \
        --install-dir "$PYTHONS" "$PYTHON"; then
        echo "Loggos needs Python $PYTHON, and uv cannot download it: set python-install-mirror in /etc/uv/uv.toml," \
            "or install python$PYTHON with its module venv in /usr/local/bin"
        return 1
    fi
    sync -f "$PYTHONS"
    rm "$PYTHONS/unfinished"
    if test -z "$(find_python)"; then
        echo "the Python in $PYTHONS does not run as the user nobody: let all users read that folder and run its programs"
        return 1
    fi
}

# Arguments: the interpreter, and the folder.
create_environment() {
    rm -rf "$2" && "$1" -m venv "$2" || return 1
    if test -e "$CURRENT/pip.conf"; then cp "$CURRENT/pip.conf" "$2"; fi
}

# Arguments: the name of the version, the wheel's path and SHA-256, and pip's requirements.
install_version() {
    version=$VERSIONS/$1
    wheel=$2
    trap 'rm -r "$(dirname "$wheel")"' EXIT
    echo "$3  $wheel" | sha256sum --check --quiet
    shift 3
    if ! test -e "$version/complete"; then
        create_environment "$(find_python)" "$version"
    fi
    if ! pip_install "$version" "$@"; then
        test -e "$version/complete" || rm -rf "$version"
        return 1
    fi
    sync -f "$version"
    touch "$version/complete"
}

pip_install() {
    python=$1/bin/python
    shift
    nice "$python" -m pip install --quiet --no-input --no-cache-dir --disable-pip-version-check --prefer-binary "$@"
}

add_requirements() { pip_install "$CURRENT" "$@"; }

link_current() {
    ln -sfn "$1" "$VERSIONS/link"
    mv -T "$VERSIONS/link" "$CURRENT"
    sync -f "$VERSIONS"
}

# For a machine without a node.
activate() {
    if test -e "$UNIT" && test "$(readlink "$CURRENT")" != "$VERSIONS/$1"; then
        note "another command has installed a node meanwhile"
        return 1
    fi
    if test -d "$CURRENT" && ! test -L "$CURRENT"; then
        mv -T "$CURRENT" "$VERSIONS/by-hand-$(stat -c %i "$CURRENT")"
    fi
    link_current "$VERSIONS/$1"
    ln -sfn "$CURRENT/bin/loggos" /usr/local/bin/loggos
}

# Arguments: init or join, and that command's own. Its output would show join tokens.
start_node() {
    mkdir -p "$VERSIONS"
    echo "$1" >"$UNFINISHED"
    if ! test -e "$(config_directory)/restore.done"; then
        (umask 077 && printf '%s\n' "$@" >"$RESTORE_FLAGS")
    fi
    sync -f "$VERSIONS"
    loggos "$@" --config-dir "$(config_directory)" --install --json >/dev/null
    rm "$UNFINISHED"
}

# On a machine that is a member, `init` only starts the node. Arguments: its flags.
start_member() {
    if systemctl is-active --quiet loggos; then
        loggos restart --timeout 2m # others may rely on a node that runs
    else
        loggos init "$@" --config-dir "$(config_directory)" --install --json >/dev/null
    fi
    rm -f "$UNFINISHED"
}

# Restarts a node at another address. That does not wait for the node's turn, so no other node may rely on it. Arguments: the flags
# of `init`.
move_node() {
    is_alone='import json, sys; sys.exit(len(json.load(sys.stdin)["members"]) > 1)'
    if systemctl is-active --quiet loggos; then
        listed=$(members ls) || { echo "$listed" && return 1; }
        if ! echo "$listed" | "$CURRENT/bin/python" -c "$is_alone"; then
            echo "--advertise moves only a cluster's single node: omit it, or see Addresses in docs/membership.md"
            return 1
        fi
    fi
    config=$(config_directory)/node.toml
    settled= # the configuration, unless an earlier command has left work to do
    test -e "$UNFINISHED" || settled=$(cat "$config")
    mkdir -p "$VERSIONS"
    echo move >"$UNFINISHED"
    sync -f "$VERSIONS"
    if ! loggos init "$@" --config-dir "$(config_directory)" --install --json >/dev/null; then
        # A refused address has changed nothing, so the next command has no reason to restart the node.
        if test "$(cat "$config")" = "$settled" && systemctl is-active --quiet loggos; then rm "$UNFINISHED"; fi
        return 1
    fi
    rm "$UNFINISHED"
}

take_over() {
    export LOGGOS_PROFILE="$(config_directory)/admin.profile"
    loggos backup take-over --yes
    mkdir -p "$VERSIONS"
    echo --take-over >>"$RESTORE_FLAGS" # so that a repeated command does not take over again
}

# --- upgrading -------------------------------------------------------------------------------------------------------------------

# Serves one request from a temporary cluster of that version, which sees neither the machine's network nor the node's files.
# That takes a minute on a slow machine. systemd-run's --wait and --pipe would need D-Bus, which a minimal Debian lacks.
try_version() {
    trial_script >/run/loggos-trial.sh
    rm -f /run/loggos-trial.log
    systemd-run --quiet --collect --service-type=oneshot --setenv=PATH="$VERSIONS/$1/bin:$PATH" \
        -p User=nobody -p PrivateNetwork=yes -p PrivateTmp=yes -p ProtectSystem=strict -p InaccessiblePaths=-/etc/loggos \
        -p OOMScoreAdjust=1000 -p TimeoutStartSec=600 -p StandardOutput=append:/run/loggos-trial.log \
        sh -e /run/loggos-trial.sh 2>/dev/null && return
    cat /run/loggos-trial.log
    discard "$1"
    return 1
}

trial_script() {
    cat <<'END'
export HOME=/var/tmp TMPDIR=/var/tmp LOGGOS_CLUSTER=127.0.0.1:2181
cd
mkdir site
cat >site/fleet.toml <<'FILE'
[service.trial]
command = "python -m http.server --bind 127.0.0.1 $PORT"
route = "trial.localhost"
FILE
loggos up --detach --nodes 1 --no-console >/dev/null
loggos fleet apply site
python - <<'FILE'
from urllib.request import Request, urlopen
urlopen(Request("http://127.0.0.1:8000", headers={"Host": "trial.localhost"}), timeout=60)
FILE
loggos down
END
}

outcome() { echo "{\"outcome\": \"$1\"}"; }

# switch.py lists what /run/loggos-switch can say.
switch() {
    version=$VERSIONS/$1
    if test "$(readlink "$CURRENT")" = "$version" && ! test -L "$FORMER"; then
        outcome switched # by another command
        return
    fi
    echo unchanged >/run/loggos-switch
    "$version/bin/python" -P -m loggos.cli.switch || true
    progress=$(cat /run/loggos-switch)
    case $progress in
    may_go_back) go_back "$1" ;;
    switched)
        finish_switch
        outcome switched
        ;;
    *) outcome "$progress" ;;
    esac
}

# Keeps the current version and the one before it.
finish_switch() {
    former=$(readlink "$FORMER")
    rm "$FORMER"
    for folder in "$VERSIONS"/*/; do
        test "${folder%/}" = "$former" || discard "$(basename "$folder")"
    done
}

# Deletes only what these steps have made: a folder that was made or changed by hand stays.
discard() {
    folder=$VERSIONS/$1
    case $folder in
    "$(readlink "$CURRENT")" | "$(readlink "$FORMER")") return ;;
    "$VERSIONS"/[0-9]*-???????????? | "$VERSIONS"/upload-*) ;;
    *) return ;;
    esac
    if test -z "$(find "$folder" -type f -cnewer "$folder/complete" ! -name '*.pyc' 2>/dev/null)"; then
        rm -f "$folder/complete"
        rm -rf "$folder"
    fi
}

# A version that is too old for the cluster's feature level refuses to run and changes nothing, so trying it is the test.
go_back() {
    note "going back to the former version"
    stop_and_link "$(readlink "$FORMER")"
    if loggos restart --force && members ls | grep -q '"is_leader": true'; then
        rm "$FORMER"
        discard "$1"
        outcome went_back
    elif systemctl is-active --quiet loggos && test "$(systemctl show --value -p NRestarts loggos)" = 0; then
        rm "$FORMER"
        outcome went_back_unhealthy
    else
        note "the former version does not run, so the machine returns to the other"
        stop_and_link "$VERSIONS/$1"
        loggos restart --force || true
        outcome stuck
    fi
}

stop_and_link() {
    for unit in loggos-runner loggos loggos-runner; do
        systemctl stop "$unit" 2>/dev/null || true # a node without the fleet has no runner
    done
    link_current "$1"
}
