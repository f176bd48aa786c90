# The maintainer scripts of the .deb and the .rpm. Each script is this file plus one function call.
set -e
units="ironmesh-join.service ironmesh-agent.service ironmesh-redirect.service ironmesh-containers.socket ironmesh-server.service"
state=/var/lib/ironmesh
config=/etc/ironmesh/agent.conf
libexec=/usr/libexec/ironmesh
# While this file exists, an installation leaves the agent on the build that it runs (docs/operations/upgrading.md).
hold=/etc/ironmesh/hold-upgrades
# `meshctl join` writes these on members only.
settings="/etc/sysctl.d/ironmesh-agent.conf /etc/systemd/resolved.conf.d/ironmesh.conf"
# The SELinux policy module, a copy of its installed version, and the paths that it labels.
module=/usr/share/selinux/packages/ironmesh.cil
installed_module=$libexec/installed.cil
labeled="/usr/bin/meshctl $libexec /etc/ironmesh $state /var/log/ironmesh-agent /var/log/ironmesh-server /run/ironmesh-workload"

notice() { echo "ironmesh: $*" >&2; }
is_active() { systemctl --quiet is-active "$1"; }
is_enabled() { systemctl --quiet is-enabled "$1" 2>/dev/null; }

# False in a chroot and during an image build, where the build host's redirect must not change.
is_booted() { [ -d /run/systemd/system ] && ! systemd-detect-virt --quiet --chroot; }

# Debian lets an admin forbid packages to start and restart services.
may_start() {
  [ -x /usr/sbin/policy-rc.d ] || return 0
  code=0
  /usr/sbin/policy-rc.d "$1" restart >/dev/null 2>&1 || code=$?
  [ "$code" != 101 ]
}

# The runtime needs SSE4.2, but not AVX. Without this check, meshctl would end with "Illegal instruction".
before_install() {
  grep -qs '^flags' /proc/cpuinfo || return 0 # only x86 has this line
  ! grep -qw sse4_2 /proc/cpuinfo || return 0
  notice "this CPU lacks SSE4.2, which meshctl needs. In a VM, choose the CPU model host, x86-64-v2 or Nehalem instead of kvm64 or qemu64"
  exit 1
}

after_install() {
  [ -e "$config" ] || install -D -m 644 /usr/share/ironmesh/agent.conf "$config"
  keep_build
  install_module
  take_over_copies
  if command -v systemd-sysusers >/dev/null; then
    systemd-sysusers ironmesh-agent.conf ironmesh-server.conf
    systemd-tmpfiles --create ironmesh-agent.conf ironmesh-server.conf
  fi
  for file in $settings; do [ ! -e "$file.removed" ] || mv -f "$file.removed" "$file"; done
  if is_booted; then
    systemctl daemon-reload
    renew_agent
    renew_server
  else
    unpin
  fi
  prune_builds
}

# The package manager deletes the previous executable, so each build also gets a hard link outside the package's file list.
keep_build() {
  build=$(cat /usr/share/ironmesh/version)-$(sha256sum /usr/bin/meshctl | cut -c1-8)
  kept=$libexec/builds/$build
  if [ ! -e "$kept/meshctl" ]; then
    install -d -m 755 "$libexec/builds" "$kept"
    ln -f /usr/bin/meshctl "$kept/new" 2>/dev/null || install -m 755 /usr/bin/meshctl "$kept/new"
    sync "$kept/new"
    mv -fT "$kept/new" "$kept/meshctl"
  fi
  ln -sfn "$kept" "$libexec/installed.new"
  mv -fT "$libexec/installed.new" "$libexec/installed"
}

# The configuration counts too, because an image build has no running SELinux.
uses_selinux() {
  command -v semodule >/dev/null &&
    { selinuxenabled || grep -Eqs '^SELINUX=(enforcing|permissive)' /etc/selinux/config; }
}
has_module() { semodule --list-modules=full | grep -q '^200 ironmesh '; }

# Priority 200 is the convention for packages. An admin's own module, at 400, overrides it.
change_modules() {
  if is_booted; then semodule --priority 200 "$@"; else semodule --noreload --priority 200 "$@"; fi
}

# A rebuild of the policy is slow, so an unchanged module is not installed again.
install_module() {
  uses_selinux || return 0
  if ! cmp -s "$module" "$installed_module" || ! has_module; then
    if change_modules --install "$module"; then
      cp "$module" "$installed_module"
    else
      notice "cannot install the SELinux module. Fix the error above, then reinstall the package"
    fi
  fi
  relabel
}

remove_module() {
  rm -f "$installed_module"
  uses_selinux && has_module || return 0
  change_modules --remove ironmesh ||
    notice "cannot remove the SELinux module. Fix the error above, then run: semodule -X 200 -r ironmesh"
  relabel
}

relabel() { restorecon -RFi $labeled || notice "cannot set SELinux labels. Run: restorecon -RFi $labeled"; }

# The agent's user writes these links. Root reads only their text, and never follows them.
linked_build() {
  target=$(readlink "$state/agent/build-$1" 2>/dev/null) || :
  echo "${target##*/}"
}

# The next start of the agent runs the installed build, unless upgrades are held.
unpin() {
  [ ! -e "$hold" ] && [ "$(linked_build pinned)" != "$build" ] || return 0
  # As in agent/control/upgrade/build-switch.ts, an unproven build does not replace the previous one.
  if [ "$(linked_build pinned)" = "$(linked_build unproven)" ] && [ -e "$libexec/builds/$(linked_build previous)/meshctl" ]; then
    rm -f "$state/agent/build-pinned" || :
    return 0
  fi
  mv -fT "$state/agent/build-pinned" "$state/agent/build-previous" 2>/dev/null || :
}

prune_builds() {
  for kept in "$libexec"/builds/*; do
    case "${kept##*/}" in
      "$build" | "$(linked_build pinned)" | "$(linked_build previous)" | "$(linked_build canary)") ;;
      *) rm -rf "$kept" ;;
    esac
  done
}

# Without a package, `meshctl join` and `meshctl server install` install copies that shadow the package's files.
take_over_copies() {
  grep -qs '^ExecStart=/usr/local/bin/meshctl ' /etc/systemd/system/ironmesh-agent.service \
    /etc/systemd/system/ironmesh-join.service /etc/systemd/system/ironmesh-server.service || return 0
  enabled=
  for unit in $units; do ! is_enabled "$unit" || enabled="$enabled $unit"; done
  # A running agent starts its successor from the path that it was started from.
  ln -sfn /usr/bin/meshctl /usr/local/bin/meshctl.new
  mv -fT /usr/local/bin/meshctl.new /usr/local/bin/meshctl
  for file in /usr/lib/systemd/system/ironmesh-* /usr/lib/sysusers.d/ironmesh-* /usr/lib/tmpfiles.d/ironmesh-*; do
    copy=/etc/${file#/usr/lib/}
    [ -L "$copy" ] || rm -f "$copy" # a link is an admin's `systemctl mask`
  done
  [ -z "$enabled" ] || systemctl --quiet reenable $enabled
}

renew_agent() {
  is_active ironmesh-agent.service || unpin
  if is_active ironmesh-agent.service; then
    # Only a start of the agent's unit pulls these in, and an upgrade in place does not start that unit.
    ! may_start ironmesh-undo.path || systemctl start ironmesh-undo.path ironmesh-saved-firewall.path ironmesh-saved-firewall.service || :
    if [ -e "$hold" ]; then
      notice "$hold exists, so the agent keeps its build. To start $build: meshctl upgrade, or meshctl upgrade --canary for the fleet"
    elif ! may_start ironmesh-agent.service; then
      unpin
      notice "policy-rc.d forbids restarting services, so the old agent keeps running. To upgrade it: meshctl upgrade"
    elif ! /usr/bin/meshctl upgrade; then
      notice "the agent upgrade failed. The old agent keeps serving. See \`journalctl -u ironmesh-agent\`, then run: meshctl upgrade"
    fi
  # The package was reinstalled after a removal. An agent that an admin has stopped still has its redirect, and stays stopped.
  elif [ -e "$state/agent/host.json" ] && is_enabled ironmesh-agent.service && ! is_active ironmesh-redirect.service; then
    try_start ironmesh-agent.service ironmesh-containers.socket
  fi
}

# Agents serve without the server meanwhile.
renew_server() {
  if is_active ironmesh-server.service || { [ -e "$state/server/store.sqlite" ] && is_enabled ironmesh-server.service; }; then
    try_start ironmesh-server.service
  fi
}

try_start() {
  if ! may_start "$1"; then
    notice "policy-rc.d forbids starting services. To start it: systemctl restart $*"
  elif ! systemctl restart "$@"; then
    notice "$1 does not start: \`journalctl -u $1\` says why"
  fi
}

remove_builds() { rm -rf "$libexec/builds" "$libexec/installed" && rm -f "$state"/agent/build-* || :; }

before_removal() {
  is_booted || { remove_builds; return 0; }
  active=
  for unit in $units ironmesh-join.timer ironmesh-undo.path ironmesh-saved-firewall.path; do ! is_active "$unit" || active="$active $unit"; done
  # This comes first, because a running agent would restore its redirect.
  systemctl stop $units
  systemctl stop ironmesh-undo.path ironmesh-undo.service ironmesh-saved-firewall.path 2>/dev/null || :
  # Falls back to the pinned build if the installed one is broken.
  if /usr/bin/meshctl host redirect remove >/dev/null || "$libexec/meshctl" host redirect remove >/dev/null; then
    remove_builds
    return 0
  fi
  notice "cannot remove the redirect, so the package stays installed. Fix the error above, then remove the package again"
  # A redirect without its agent refuses all declared traffic, and rpm runs no script after this failure.
  [ -z "$active" ] || systemctl start $active || :
  exit 1
}

after_removal() {
  remove_module
  rmdir "$libexec" 2>/dev/null || : # rpm owns no directories here
  [ "$(readlink /usr/local/bin/meshctl)" != /usr/bin/meshctl ] || rm -f /usr/local/bin/meshctl
  for file in $settings; do [ ! -e "$file" ] || mv -f "$file" "$file.removed"; done
  [ ! -e "$state/agent/host.json" ] ||
    notice "keys and options stay: reinstalling the package restores a host that has not left the mesh. To free its name, run \`meshctl host remove HOST\` on another machine"
  is_booted || return 0
  systemctl daemon-reload
  systemctl reset-failed $units ironmesh-saved-firewall.service 2>/dev/null || :
  systemctl try-restart systemd-resolved.service 2>/dev/null || :
}

purge() {
  for file in $settings; do rm -f "$file" "$file.removed"; done
  rm -rf "$state/agent" "$state/agent.joining" "$state/agent.joined" "$config" "$hold" /etc/ironmesh/agent.env /etc/ironmesh/join-token /etc/ironmesh/accepted-gaps /var/log/ironmesh-agent /run/ironmesh-workload
  rm -f /etc/systemd/system/ironmesh-join.service.d/attestation.conf
  rmdir /etc/systemd/system/ironmesh-join.service.d 2>/dev/null || true
  forget_unit join agent redirect containers
  ! getent passwd ironmesh >/dev/null || userdel ironmesh
  if [ -e "$state/server/store.sqlite" ]; then
    notice "$state/server stays, because it holds the mesh's CA. If no host needs it any more: rm -r $state/server"
  else
    rm -rf "$state/server" /etc/ironmesh/server.conf /etc/ironmesh/server.env
    forget_unit server
    ! getent passwd ironmesh-server >/dev/null || userdel ironmesh-server
  fi
  for directory in "$state" /etc/ironmesh; do
    [ ! -d "$directory" ] || rmdir --ignore-fail-on-non-empty "$directory"
  done
}

forget_unit() {
  for name in "$@"; do
    for link in /etc/systemd/system/*.wants/ironmesh-"$name".*; do
      [ -L "$link" ] || continue
      rm "$link"
      rmdir --ignore-fail-on-non-empty "${link%/*}"
    done
  done
}
