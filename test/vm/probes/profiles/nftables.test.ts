// Runs the probes with Debian's nftables service and a default-drop input chain. It allows only the
// services' ports and established connections.
import { probe } from "#test/vm/probes/suite.ts";
import { BEHIND_FIREWALL } from "./closed-port.ts";

const setUp = `
  cat > /etc/nftables.conf <<EOF
flush ruleset
table inet filter {
  chain input {
    type filter hook input priority filter; policy drop;
    iif lo accept
    ct state established,related accept
    meta l4proto ipv6-icmp accept
    $(for port in $OPEN; do echo "\${port#*/} dport \${port%/*} accept"; done)
  }
}
EOF
  systemctl enable -q --now nftables`;

probe({ name: "nftables", programs: BEHIND_FIREWALL, setUp });
