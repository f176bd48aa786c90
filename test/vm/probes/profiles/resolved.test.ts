// Runs the probes with systemd-resolved, as on Ubuntu. The apps' host uses nss-resolve and gets its
// DNS server per link, as from DHCP. The other hosts use the stub resolver on loopback.

import { NAMES } from "#test/vm/probes/names.ts";
import { FEW } from "#test/vm/probes/profile.ts";
import { probe } from "#test/vm/probes/suite.ts";

const setUp = `
  [ $(hostname) = b ] || printf '[Resolve]\\nDNS=10.79.1.3\\n' > /etc/systemd/resolved.conf
  ln -sf ../run/systemd/resolve/stub-resolv.conf /etc/resolv.conf
  [ $(hostname) = b ] || sed -i 's/resolve \\[!UNAVAIL=return\\] //' /etc/nsswitch.conf
  systemctl restart systemd-resolved
  [ $(hostname) != b ] || resolvectl dns eth0 10.79.1.3`;

probe({
  name: "resolved",
  programs: [...FEW, NAMES],
  packages: ["systemd-resolved", "libnss-resolve"],
  setUp,
});
