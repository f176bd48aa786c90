// Tests which open TCP connections a change of selectors resets. test/e2e/security/selector-changes.test.ts
// has the other protocols, with the kernel's socket owners.
import { expect, test } from "bun:test";
import { SelectorPublisher } from "#agent/control/host/selector-publisher.ts";
import type { LocalWorkload } from "#agent/policy/local-workload.ts";
import { TextEnd } from "#test/support/base/text-stream.ts";
import { app } from "#test/support/http/http-conversation.ts";
import { MeshFixture, service, VIP, workload } from "#test/support/mesh/mesh-fixture.ts";

const TO = { address: VIP, port: 80 };
const UID = 62_001;
type Definition = Partial<LocalWorkload> | undefined;
const uid = (uid: number): Definition => ({ selector: { is: "uid", uid } });
const gid = (gid: number): Definition => ({ selector: { is: "gid", gid } });
const network = (network: string): Definition => ({ selector: { is: "network", network } });
const named = (container: string): Definition => ({ selector: { is: "container", container } });

function host() {
  const mesh = new MeshFixture({ userOf: () => UID });
  const { plane } = mesh.client;
  app(mesh, () => undefined);
  plane.containers.update({ containers: [["web", "172.17.0.2"]], isLive: true });
  const publisher = new SelectorPublisher({
    owners: { uidOf: () => UID, sliceOf: () => ({ is: "absent" }), bridges: () => [] },
    publish: (selectors) => plane.clientChanges.update(selectors),
  });
  const ports = service().ports.map((port) => ({ ...port, protocol: "tcp" as const }));
  const declare = (definition: Definition): void => {
    const workloads = definition ? [{ ...workload("client"), ...definition }] : [];
    mesh.swapClient({ workloads, services: [service({ ports })] });
    if (plane.view !== undefined) publisher.update(plane.view.snapshot);
  };
  /** Returns a function that waits, and reports the connection's state. */
  const connect = (listener: 0 | "none" | "container") => {
    const end = new TextEnd();
    if (listener === "container") {
      const [accepted, own] = mesh.client.network.accept(end, { address: "172.17.0.2" });
      end.attach(own);
      plane.accept.container(accepted, TO);
    } else end.attach(mesh.client.dialOut(TO, end, listener));
    end.send("GET / HTTP/1.1\r\nhost: server\r\n\r\n");
    return () => {
      mesh.clock.pass(4_000);
      expect(mesh.bugs).toEqual([]);
      return end.closed === undefined ? "open" : "reset";
    };
  };
  return { declare, connect };
}

test.each([
  [
    "a new account",
    "reset",
    0,
    uid(UID),
    { ...uid(UID), identity: "spiffe://mesh/ns/default/sa/new" },
  ],
  ["the same user by name", "open", 0, uid(UID), { selector: { is: "user", user: "app" } }],
  ["another gid for its workload", "reset", 0, gid(5), gid(6)],
  ["its uid in place of its gid", "open", 0, gid(5), uid(UID)],
  ["a gid that may be its own", "open", "none", gid(5), gid(6)],
  ["a new Workload", "open", "none", undefined, uid(UID)],
  ["the deletion of its Workload", "open", 0, uid(UID), undefined],
  ["a corrected container name", "reset", "container", named("wbe"), named("web")],
  ["a network without the container", "reset", "container", named("web"), network("172.18.0.0/16")],
  ["a network with the container", "open", "container", named("web"), network("172.17.0.0/16")],
] as const)("after %s, a TCP connection is %s", (_, expected, listener, before, after) => {
  const { declare, connect } = host();
  declare(before);
  const state = connect(listener);
  expect(state()).toBe("open");
  declare(after);
  expect(state()).toBe(expected);
});

test("a connection that the previous rules redirected is reset, although it is accepted later", () => {
  const { declare, connect } = host();
  declare(uid(UID + 1));
  declare(uid(UID));
  const [late, right] = [connect("none"), connect(0)];
  expect([late(), right()]).toEqual(["reset", "open"]);
});

test.each([
  ["was just created", undefined],
  ["just had the same uid", uid(UID)],
])("a corrected uid resets a connection, although the Workload %s", (_, first) => {
  const { declare, connect } = host();
  declare(first);
  declare(uid(UID + 1));
  const early = connect("none");
  declare(uid(UID));
  const [late, right] = [connect("none"), connect(0)];
  expect([early(), late(), right()]).toEqual(["reset", "reset", "open"]);
});
