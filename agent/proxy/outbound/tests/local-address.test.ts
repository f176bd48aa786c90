// Tests that a workload's port is protected on every address of its host, so that a local process
// cannot bypass policy.
import { expect, test } from "bun:test";
import { TextEnd } from "#test/support/base/text-stream.ts";
import { app, GET, ok, responding, settle } from "#test/support/http/http-conversation.ts";
import {
  cluster,
  endpoint,
  MeshFixture,
  serverWorkload,
  service,
  VIP,
} from "#test/support/mesh/mesh-fixture.ts";

const DENY_ALL = { deny: [], allow: [{ policy: "default/nobody", rules: [] }] };

function guarded(localAddresses: readonly string[]): MeshFixture {
  const mesh = new MeshFixture({ localAddresses });
  mesh.swapServer({ workloads: [serverWorkload({ authorization: DENY_ALL })] });
  app(
    mesh,
    responding(() => ok()),
  );
  return mesh;
}

function requestOnServer(mesh: MeshFixture, address: string): TextEnd {
  const end = new TextEnd();
  end.attach(mesh.server.dialOut({ address, port: 8080 }, end, "none"));
  end.send(GET);
  settle(mesh);
  return end;
}

test("policy applies on a host address that no snapshot names", () => {
  const mesh = guarded(["10.99.0.1"]);
  for (const address of ["127.0.0.1", "10.0.0.2", "10.99.0.1"])
    expect([address, requestOnServer(mesh, address).take().slice(0, 13)]).toEqual([
      address,
      "HTTP/1.1 403 ",
    ]);
});

test("a declared port without an endpoint on this host is refused", () => {
  const mesh = guarded(["10.99.0.1"]);
  mesh.swapServer({ workloads: [serverWorkload({ authorization: DENY_ALL })], endpoints: [] });
  const end = requestOnServer(mesh, "10.99.0.1");
  expect([end.take(), end.closed !== undefined]).toEqual(["", true]);
  expect(mesh.server.count("ironmesh_connections_refused_total", { reason: "not_declared" })).toBe(
    1,
  );
});

test("local health checks reach an unready task without an endpoint, subject to its policies", () => {
  const mesh = guarded(["127.0.0.1"]);
  const selector = { is: "cgroups", cgroups: ["mesos/1"] } as const;
  mesh.swapServer({ workloads: [serverWorkload({ selector })], endpoints: [] });
  expect(requestOnServer(mesh, "127.0.0.1").take()).toStartWith("HTTP/1.1 200 ");
  const closed = serverWorkload({ selector, authorization: DENY_ALL });
  mesh.swapServer({ workloads: [closed], endpoints: [] });
  expect(requestOnServer(mesh, "127.0.0.1").take()).toStartWith("HTTP/1.1 403 ");
});

test("an unready endpoint serves calls to its address, but not to its service", () => {
  const mesh = new MeshFixture();
  app(
    mesh,
    responding(() => ok()),
  );
  mesh.swapClient({
    clusters: [cluster({ endpoints: [], unreadyEndpoints: [0] })],
    endpoints: [endpoint(0, { isUnready: true })],
  });
  const statusAt = (address: string, port: number): string => {
    const end = new TextEnd();
    end.attach(mesh.client.dialOut({ address, port }, end));
    end.send(GET);
    settle(mesh);
    return end.take().slice(9, 12);
  };
  expect([statusAt("10.0.0.2", 8080), statusAt(VIP, 80)]).toEqual(["200", "503"]);
});

test("a ready workload gets the calls to an address and port that an unready one had", () => {
  const mesh = new MeshFixture();
  mesh.swapClient({ endpoints: [endpoint(0, { isUnready: true }), endpoint(0)] });
  expect(mesh.client.plane.view?.tables.endpointAt("10.0.0.2", 8080)).toBe(1);
});

test("a service at a host address does not reach the local app while it is unready", () => {
  const mesh = guarded(["10.99.0.1"]);
  const workloads = [serverWorkload({ selector: { is: "container", container: "api" } })];
  const one = service();
  const ports = one.ports.map((port) => ({ ...port, port: 8080 }));
  const services = [{ ...one, ports, addresses: ["10.99.0.1"] }];
  mesh.swapServer({ workloads, services, endpoints: [] });
  expect(requestOnServer(mesh, "10.99.0.1").take()).toStartWith("HTTP/1.1 503 ");
});

test("a check's open connection ends when its task stops being ready, so that the next check reconnects", () => {
  const mesh = guarded(["127.0.0.1"]);
  const workloads = [serverWorkload({ selector: { is: "cgroups", cgroups: ["mesos/1"] } })];
  mesh.swapServer({ workloads });
  const end = requestOnServer(mesh, "127.0.0.1");
  expect([end.take().slice(0, 12), end.hasEnded]).toEqual(["HTTP/1.1 200", false]);
  mesh.swapServer({ workloads, endpoints: [], clusters: [] });
  settle(mesh);
  expect(end.hasEnded).toBe(true);
});

test("a virtual address without a service is refused, because the kernel would deliver it to this host", () => {
  const mesh = guarded([]);
  for (const address of ["240.240.9.9", "240.240.0.1", "2001:2::99"]) {
    const end = requestOnServer(mesh, address);
    expect([address, end.take(), end.closed !== undefined]).toEqual([address, "", true]);
  }
  expect(mesh.server.count("ironmesh_connections_refused_total", { reason: "no_service" })).toBe(3);
});

test("a request whose service is removed while it arrives gets 404, and is not forwarded to this host", () => {
  const mesh = guarded([]);
  const end = new TextEnd();
  end.attach(mesh.client.dialOut({ address: VIP, port: 80 }, end));
  end.send(GET.slice(0, 5));
  settle(mesh);
  mesh.swapClient({ services: [], clusters: [] });
  end.send(GET.slice(5));
  settle(mesh);
  expect(end.take()).toStartWith("HTTP/1.1 404 ");
});
