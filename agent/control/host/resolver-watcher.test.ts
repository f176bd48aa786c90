// Tests which resolvers are captured when the host's DNS settings change.
import { expect, test } from "bun:test";
import type { Log } from "#agent/base/log.ts";
import { VirtualClock } from "#test/support/base/virtual-clock.ts";
import { type HostDns, ResolverWatcher } from "./resolver-watcher.ts";

function world() {
  const clock = new VirtualClock();
  const host = { resolvers: ["10.0.0.53"], ofResolved: [] as string[], addresses: ["10.0.0.1"] };
  const changes: HostDns[] = [];
  const errors: string[] = [];
  const watch = new ResolverWatcher(true, {
    timers: clock,
    log: {
      warn: () => {},
      info: () => {},
      error: (text: string) => errors.push(text),
    } as unknown as Log,
    readResolvers: () => ({
      listed: host.resolvers,
      ofResolved: host.ofResolved,
      searchDomains: ["corp.example"],
    }),
    hostAddresses: () => host.addresses,
    onChange: (names) => changes.push(names),
  });
  return { clock, host, changes, errors, watch };
}

test("a new resolver is captured along with the former one, for programs that read resolv.conf once", () => {
  const { host, changes, watch } = world();
  watch.check();
  host.resolvers = ["192.168.7.1"];
  watch.check();
  watch.check();
  expect(changes).toMatchObject([
    { resolvers: ["192.168.7.1"], captured: ["192.168.7.1", "10.0.0.53"] },
  ]);
});

test("at most the last eight resolvers are captured", () => {
  const { host, changes, watch } = world();
  for (let i = 1; i <= 20; i++) {
    host.resolvers = [`192.168.${i}.1`];
    watch.check();
  }
  expect(changes.at(-1)?.captured).toHaveLength(8);
  expect(changes.at(-1)?.captured[0]).toBe("192.168.20.1");
});

test("a briefly empty resolv.conf is ignored, but one that stays empty is applied", () => {
  const { clock, host, changes, watch } = world();
  host.resolvers = [];
  watch.check();
  host.resolvers = ["10.0.0.53"];
  clock.pass(5_000);
  expect(changes).toEqual([]);
  host.resolvers = [];
  watch.check();
  clock.pass(5_000);
  expect(changes).toMatchObject([{ resolvers: [], captured: ["10.0.0.53"] }]);
});

test("a new IPv6 address is noticed, and a resolver on this host is not used as a fallback", () => {
  const { host, changes, watch } = world();
  host.addresses = ["10.0.0.1", "fd00::1", "10.0.0.53"];
  watch.check();
  expect(changes).toMatchObject([
    { fallbackResolvers: [], captured: ["10.0.0.53"], hasIpv6: true },
  ]);
});

test("the upstream servers of systemd-resolved are captured too, without fallback resolvers", () => {
  const { host, changes, watch } = world();
  host.resolvers = ["127.0.0.53"];
  host.ofResolved = ["10.0.0.53", "10.8.0.1"];
  watch.check();
  expect(changes).toMatchObject([
    {
      resolvers: ["127.0.0.53", ...host.ofResolved],
      fallbackResolvers: [],
      captured: ["127.0.0.53", ...host.ofResolved],
    },
  ]);
});

test("a resolver that cannot be captured is logged once, and earlier ones stay captured", () => {
  const { host, changes, errors, watch } = world();
  host.resolvers = ["fe80::1%eth0"];
  watch.check();
  watch.check();
  expect(errors).toHaveLength(1);
  expect(changes.at(-1)?.captured).toEqual(["10.0.0.53"]);
});
