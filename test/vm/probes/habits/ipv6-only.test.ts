// Hosts without any IPv4 address but loopback's.
import { ADDRESS6 } from "../../../support/hosts/hosts.ts";
import { probe } from "../suite.ts";

probe({
  name: "ipv6-only",
  setUp: `ip -4 addr flush dev eth0; echo nameserver ${ADDRESS6.c} > /etc/resolv.conf`,
  ways: ["ipv6", "name", "loopback"],
});
