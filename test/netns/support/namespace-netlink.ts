// Gives the tests' runners netlink access to another network namespace than this process's.
import { dlopen } from "bun:ffi";
import { closeSync, openSync } from "node:fs";
import { NetfilterObjects } from "#agent/os/netlink/netfilter-objects.ts";

const CLONE_NEWNET = 0x4000_0000;
const libc = dlopen("libc.so.6", { setns: { args: ["i32", "i32"], returns: "i32" } }).symbols;

/** The namespace need not exist before the first call. */
export function netfilterIn(namespace: string): NetfilterObjects {
  return new Proxy(new NetfilterObjects(), {
    get:
      (target, method) =>
      (...args: unknown[]) =>
        within(namespace, () => Reflect.get(target, method).apply(target, args)),
  });
}

/** A socket stays in the namespace in which it was opened. */
function within<T>(namespace: string, call: () => T): T {
  const [own, other] = [
    openSync("/proc/thread-self/ns/net", "r"),
    openSync(`/run/netns/${namespace}`, "r"),
  ];
  try {
    if (libc.setns(other, CLONE_NEWNET) !== 0) throw new Error(`cannot enter ${namespace}`);
    return call();
  } finally {
    libc.setns(own, CLONE_NEWNET);
    closeSync(own);
    closeSync(other);
  }
}
