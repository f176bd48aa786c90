// Tests the identity of a host's containers when they call its services, and that other callers
// cannot pose as containers.
import { expect, test } from "bun:test";
import type { LocalWorkload } from "#agent/policy/local-workload.ts";
import type { ContainerNames } from "#agent/policy/lookup/container-networks.ts";
import { TextEnd } from "#test/support/base/text-stream.ts";
import { app, GET, ok, responding, settle } from "#test/support/http/http-conversation.ts";
import {
  endpoint,
  MeshFixture,
  SERVER_ID,
  serverWith,
  service,
  VIP,
  workload,
} from "#test/support/mesh/mesh-fixture.ts";

const APP = { address: "10.0.0.2", port: 8080 };
const named = workload("named", {
  selector: { is: "container", container: "jobs" },
  outboundPort: 14483,
});
const jobs = workload("jobs", {
  selector: { is: "network", network: "172.18.0.0/16" },
  outboundPort: 14482,
});

/**
 * Returns the caller identity that the app receives, or "" if it receives nothing. `more` adds
 * workloads to the one selected by network. `meanwhile` runs while the call waits.
 */
function identityOf(
  address: string,
  arrives: "as a container" | "as anybody",
  more: readonly LocalWorkload[] = [],
  meanwhile?: (mesh: MeshFixture) => void,
): string {
  const mesh = new MeshFixture();
  const { workloads } = serverWith({ mtls: "strict" });
  mesh.swapServer({ workloads: [...workloads, jobs, ...more] });
  const received: string[] = [];
  app(mesh, (end) => {
    received.push(end.text);
    return responding(() => ok())(end);
  });
  const caller = new TextEnd();
  const [local, remote] = mesh.server.network.accept(caller, { address });
  if (arrives === "as a container") mesh.server.plane.accept.container(local, APP);
  else mesh.server.plane.accept.inbound(local, APP);
  caller.attach(remote).send(GET);
  if (meanwhile !== undefined) {
    settle(mesh);
    expect(received).toEqual([]);
    meanwhile(mesh);
  }
  settle(mesh);
  return /^x-forwarded-client-cert: (.*)\r$/m.exec(received.join(""))?.[1] ?? received.join("");
}

test("a container has its network's workload identity or else the host's, and an address alone gives none", () => {
  expect(identityOf("172.18.0.5", "as a container")).toBe(
    `By=${SERVER_ID};URI=spiffe://mesh/ns/default/sa/jobs`,
  );
  expect(identityOf("172.17.0.5", "as a container")).toContain("/ns/ironmesh-system/sa/host.");
  expect(identityOf("172.18.0.5", "as anybody")).toBe("");
});

test("if a Workload names a container, a call waits until the runtime identifies the caller", () => {
  const identityAfter = (containers: ContainerNames["containers"], isLive = true) =>
    identityOf("172.18.0.5", "as a container", [named], ({ server }) =>
      server.plane.containers.update({ containers, isLive }),
    );
  expect(identityAfter([["jobs", "172.18.0.5"]])).toContain("/ns/default/sa/named");
  expect(identityAfter([["another", "172.18.0.5"]])).toContain("/ns/default/sa/jobs");
  expect(identityAfter([], false)).toContain("/ns/default/sa/jobs");
  const late = identityOf("172.17.0.5", "as a container", [named], (mesh) =>
    mesh.clock.pass(2_000),
  );
  expect(late).toContain("/ns/ironmesh-system/sa/host.");
});

test("a container's call to a remote service does not reach a local port with the same number", () => {
  const mesh = new MeshFixture({ localAddresses: [VIP] }); // The host's route makes the VIP a local address.
  const ports = service().ports.map((one) => ({ ...one, port: APP.port }));
  const remote = endpoint(0, { id: "far", address: "10.0.0.1", port: 9000, mesh: undefined });
  mesh.swapServer({ services: [service({ ports })], endpoints: [remote] });
  const own = app(
    mesh,
    responding(() => ok()),
  );
  const remoteApp = new TextEnd();
  mesh.client.network.listen(9000, (stream) => remoteApp.attach(stream));
  const caller = new TextEnd();
  const [local, end] = mesh.server.network.accept(caller, { address: "172.17.0.5" });
  mesh.server.plane.accept.container(local, { address: VIP, port: APP.port });
  caller.attach(end).send(GET);
  settle(mesh);
  expect([own.length, remoteApp.text.slice(0, 5)]).toEqual([0, "GET /"]);
});
