// Runs the probes on hosts that have no IPv4 address except loopback.
import { ADDRESS6 } from "#test/support/hosts/hosts.ts";
import { probe } from "#test/vm/probes/suite.ts";

probe({
  name: "ipv6-only",
  setUp: `ip -4 addr flush dev eth0; echo nameserver ${ADDRESS6.c} > /etc/resolv.conf`,
  ways: ["ipv6", "name", "loopback"],
});
