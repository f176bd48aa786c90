// Runs the probes on hosts with their own resolver: dnsmasq on loopback, and on the apps' host a
// DNS server that other hosts can query too.
import { ADDRESS } from "#test/support/hosts/hosts.ts";
import { NAMES } from "#test/vm/probes/names.ts";
import { programs } from "#test/vm/probes/programs.ts";
import { probe } from "#test/vm/probes/suite.ts";

const setUp = `
  case $(hostname) in a) at=127.0.0.1;; b) at=${ADDRESS.b};; c) exit;; esac
  systemd-run -q --unit=own-resolver dnsmasq --keep-in-foreground --bind-interfaces --listen-address=$at --no-hosts --no-resolv --conf-file=/dev/null --server=${ADDRESS.c}
  echo nameserver $at > /etc/resolv.conf`;

probe({ name: "own-resolver", programs: [...programs("nginx"), NAMES], setUp });
