// Tests opaque TCP through two agents: half-close, resets, forged FINs, protocol detection and
// unknown destinations.
import { describe, expect, test } from "bun:test";
import type { Protocol } from "#agent/policy/local-workload.ts";
import { TextEnd } from "#test/support/base/text-stream.ts";
import { DocumentMesh } from "#test/support/mesh/document-mesh.ts";
import {
  cluster,
  endpoint,
  MeshFixture,
  serverWorkload,
  service,
  VIP,
  workload,
} from "#test/support/mesh/mesh-fixture.ts";
import type { MemoryStream } from "#test/support/network/memory-stream.ts";

const TO = { address: VIP, port: 80 };

function meshOf(protocol: Protocol, config = {}): MeshFixture {
  const mesh = new MeshFixture({ config });
  const ports = service().ports.map((port) => ({ ...port, protocol }));
  mesh.swapClient({ services: [service({ ports })] });
  const inbound = serverWorkload().ports.map((port) => ({ ...port, protocol }));
  mesh.swapServer({ workloads: [serverWorkload({ ports: inbound })] });
  return mesh;
}

function app(mesh: MeshFixture, speak: (end: TextEnd) => void): TextEnd[] {
  const ends: TextEnd[] = [];
  mesh.server.network.listen(8080, (stream) => {
    const end = new TextEnd().attach(stream);
    ends.push(end);
    speak(end);
  });
  return ends;
}

function dial(mesh: MeshFixture): TextEnd {
  const end = new TextEnd();
  return end.attach(mesh.client.dialOut(TO, end));
}

function settle(mesh: MeshFixture, ms = 200): void {
  mesh.clock.pass(ms);
  expect(mesh.bugs).toEqual([]);
}

const echo = (end: TextEnd): void => {
  end.onText = () => end.send(end.take());
};

describe("opaque connections", () => {
  test("carry bytes both ways over the mesh, and are counted at both ends", () => {
    const mesh = meshOf("tcp");
    app(mesh, echo);
    const client = dial(mesh);
    client.send("anything at all");
    settle(mesh);
    expect(client.text).toBe("anything at all");
    client.end();
    settle(mesh);
    for (const host of [mesh.client, mesh.server]) {
      expect(host.count("istio_tcp_connections_opened_total")).toBe(1);
    }
  });

  test("forward a half-close, and keep the other direction open", () => {
    const mesh = meshOf("tcp");
    const apps = app(mesh, () => {});
    const client = dial(mesh);
    client.send("question");
    client.end();
    settle(mesh);
    expect(apps[0]?.text).toBe("question");
    expect(apps[0]?.hasEnded).toBe(true);
    apps[0]?.send("late answer");
    apps[0]?.end();
    settle(mesh);
    expect(client.text).toBe("late answer");
    expect(mesh.client.plane.openConnections + mesh.server.plane.openConnections).toBe(0);
    expect(mesh.client.count("istio_tcp_sent_bytes_total")).toBe("late answer".length);
    expect(mesh.client.count("istio_tcp_received_bytes_total")).toBe("question".length);
  });

  test("reach an app that listens only on its virtual IP", () => {
    for (const protocol of ["tcp", "http"] as const) {
      const mesh = meshOf(protocol);
      mesh.server.network.listen(
        8080,
        (stream) => {
          const end = new TextEnd().attach(stream);
          end.onText = () => end.send("HTTP/1.1 200 OK\r\ncontent-length: 2\r\n\r\nhi");
        },
        VIP,
      );
      const client = dial(mesh);
      client.send("GET / HTTP/1.1\r\nhost: server\r\n\r\n");
      settle(mesh);
      expect(client.text).toEndWith("hi");
    }
  });

  test("reach the app from the caller's source port, unless that address pair already uses it", () => {
    for (const isOwn of [false, true]) {
      const mesh = meshOf("tcp");
      app(mesh, echo);
      const { network, plane } = mesh.server;
      const dial = network.dial.bind(network);
      const ports: unknown[] = [];
      network.dial = (target, handler) => {
        ports.push("fromPort" in target ? target.fromPort : undefined);
        return dial(target, handler);
      };
      const caller = new TextEnd();
      const [local, remote] = network.accept(caller, { address: "192.0.2.7" });
      Object.assign(local, { peerPort: 40_000 });
      const original = { address: "10.0.0.2", port: 8080 };
      plane.accept.inbound(local, isOwn ? { ...original, isOwn } : original);
      caller.attach(remote).send("hello");
      settle(mesh);
      expect(caller.text).toBe("hello");
      expect(ports).toEqual([isOwn ? 1_024 + 8_256 : 40_000]);
    }
  });

  test.each([
    [100_000, undefined, "hello"],
    [140_000, undefined, "failed"],
    [15_000, true, "failed"],
  ] as const)(
    "whose dials are lost for %d ms, with connectTimeout %p, end with %p",
    (ms, isSet, want) => {
      const mesh = meshOf("tcp");
      mesh.swapClient({
        services: [
          service({ ports: service().ports.map((port) => ({ ...port, protocol: "tcp" })) }),
        ],
        clusters: [cluster({ limits: { ...cluster().limits, isConnectTimeoutSet: isSet } })],
        endpoints: [endpoint(0, { mesh: undefined })],
      });
      app(mesh, echo);
      const { network } = mesh.client;
      const working = network.dial.bind(network);
      network.dial = () => ({ close() {}, reset() {} }) as ReturnType<typeof working>;
      const client = dial(mesh);
      client.send("hello");
      settle(mesh, ms);
      network.dial = working;
      settle(mesh, 11_000);
      expect(client.closed?.is ?? client.text).toBe(want);
    },
  );

  test("forward a reset as a reset", () => {
    const mesh = meshOf("tcp");
    const apps = app(mesh, () => {});
    const client = dial(mesh);
    client.send("x");
    settle(mesh);
    apps[0]?.stream?.reset();
    settle(mesh);
    expect(client.closed).toEqual({ is: "failed", code: "ECONNRESET" });
    expect(mesh.client.slots.read(10)).toBe(0);
  });

  test("skip an endpoint that refuses", () => {
    const mesh = meshOf("tcp");
    app(mesh, echo);
    const ports = service().ports.map((port) => ({ ...port, protocol: "tcp" as const }));
    const dead = endpoint(1, { address: "10.0.0.9", id: "10.0.0.9:8080" });
    mesh.swapClient({
      services: [service({ ports })],
      clusters: [cluster({ endpoints: [0, 1] })],
      endpoints: [endpoint(0), dead],
    });
    for (let i = 0; i < 4; i++) {
      const client = dial(mesh);
      client.send("hi");
      settle(mesh);
      expect(client.text).toBe("hi");
    }
  });

  test("are reset if no endpoint is reachable", () => {
    const mesh = meshOf("tcp");
    mesh.server.network.unlisten(15008);
    const client = dial(mesh);
    settle(mesh);
    expect(client.closed).toEqual({ is: "failed", code: "ECONNRESET" });
    expect(mesh.client.count("istio_tcp_connections_closed_total", { response_flags: "UF" })).toBe(
      1,
    );
    expect(mesh.client.slots.read(10)).toBe(0);
  });

  test("that wait for a route eject no endpoint", () => {
    const mesh = new DocumentMesh(`
apiVersion: networking.istio.io/v1
kind: DestinationRule
metadata: { name: server }
spec: { host: server, trafficPolicy: { outlierDetection: { maxEjectionPercent: 100 } } }`);
    mesh.server.network.listen(7070, (stream) => echo(new TextEnd().attach(stream)));
    mesh.fabric.unreachable.set("10.0.0.2", "ENETUNREACH");
    const client = mesh.dial("server", 7070);
    client.send("hello");
    settle(mesh, 20_000);
    mesh.fabric.unreachable.clear();
    settle(mesh, 2_000);
    expect(client.text).toBe("hello");
  });

  test("are cut after tcpIdleTimeoutMs if idle, but not if in use", () => {
    const mesh = meshOf("tcp", { tcpIdleTimeoutMs: 1000 });
    app(mesh, echo);
    const client = dial(mesh);
    for (let i = 0; i < 5; i++) {
      client.send("x");
      settle(mesh, 600);
    }
    expect(client.closed).toBeUndefined();
    settle(mesh, 1500);
    expect(client.closed?.is).toBe("failed");
  });

  test("have no idle timeout by default", () => {
    const mesh = meshOf("tcp");
    app(mesh, echo);
    const client = dial(mesh);
    for (let i = 0; i < 2; i++) {
      client.send("x");
      settle(mesh, 86_400_000);
    }
    expect([client.text, client.closed]).toEqual(["xx", undefined]);
  });

  test("are cut when a new policy denies them", () => {
    const mesh = meshOf("tcp");
    app(mesh, echo);
    const client = dial(mesh);
    client.send("x");
    settle(mesh);
    const ports = serverWorkload().ports.map((port) => ({ ...port, protocol: "tcp" as const }));
    const authorization = { deny: [], allow: [{ policy: "default/nobody", rules: [] }] };
    mesh.swapServer({ workloads: [serverWorkload({ ports, authorization })] });
    settle(mesh);
    expect(client.closed).toEqual({ is: "failed", code: "ECONNRESET" });
    const again = dial(mesh);
    again.send("x");
    settle(mesh);
    expect(again.closed?.is).toBe("failed");
    expect(mesh.server.count("ironmesh_tcp_connections_denied_total")).toBe(1);
    // The client's agent flags the denial, and leaves its count to the destination.
    expect(mesh.client.count("istio_tcp_connections_closed_total", { response_flags: "UR" })).toBe(
      1,
    );
    expect(mesh.client.count("ironmesh_tcp_connections_denied_total")).toBe(0);
  });

  test("slow a fast sender to its reader's pace, with bounded buffering", () => {
    const mesh = meshOf("tcp");
    const apps = app(mesh, (end) => end.stream?.pause());
    const client = dial(mesh);
    const piece = new Uint8Array(1 << 20);
    client.send(piece);
    settle(mesh, 1000);
    expect(mesh.client.count("istio_tcp_received_bytes_total")).toBeLessThan(400_000);
    apps[0]?.stream?.resume();
    settle(mesh, 2000);
    expect(apps[0]?.bytesReceived).toBe(1 << 20);
  });
});

test("a connection without endpoints is refused exactly once after protocol detection", () => {
  const mesh = meshOf("auto");
  const ports = service().ports.map((port) => ({ ...port, protocol: "auto" as const }));
  mesh.swapClient({ services: [service({ ports })], clusters: [cluster({ endpoints: [] })] });
  for (const text of ["EHLO me\r\n", "G"]) {
    const client = dial(mesh);
    client.send(text);
    settle(mesh, 1500);
    expect(client.closed).toEqual({ is: "failed", code: "ECONNRESET" });
  }
  const reason = "no_healthy_upstream";
  expect(mesh.client.count("ironmesh_connections_refused_total", { reason })).toBe(2);
});

describe("a forged FIN", () => {
  /**
   * Opens a connection between the two agents. `forge` ends one of its directions, as an on-path
   * attacker could.
   */
  const watched = () => {
    const mesh = meshOf("tcp");
    const listener = mesh.fabric.mesh.get("10.0.0.2:15008");
    if (listener === undefined) throw new Error("the fixture listens");
    let under: MemoryStream | undefined;
    mesh.server.network.listenMesh(15008, {
      ...listener,
      accept: (stream) => {
        under = stream as MemoryStream;
        listener.accept(stream);
      },
    });
    const apps = app(mesh, () => {});
    const client = dial(mesh);
    client.send("question");
    settle(mesh);
    expect(apps[0]?.text).toBe("question");
    const forge = (towards: "client" | "server"): void => {
      if (towards === "client") under?.endWrite();
      else under?.inject({ is: "peer_ends" });
      settle(mesh);
    };
    return { mesh, client, app: apps[0] as TextEnd, forge };
  };
  const CUT = { is: "failed", code: "ECONNRESET" } as const;

  for (const towards of ["client", "server"] as const) {
    test(`towards the ${towards}'s agent is a reset to app and client, and counted`, () => {
      const { mesh, client, app: end, forge } = watched();
      end.send("half of the ans");
      settle(mesh);
      forge(towards);
      expect([client.text, client.hasEnded, end.hasEnded]).toEqual([
        "half of the ans",
        false,
        false,
      ]);
      expect([client.closed, end.closed]).toEqual([CUT, CUT]);
      const cut = "ironmesh_mesh_tcp_truncated_total";
      expect(mesh.client.count(cut) + mesh.server.count(cut)).toBeGreaterThan(0);
      expect(mesh.client.plane.openConnections + mesh.server.plane.openConnections).toBe(0);
    });
  }

  test("after the client's half-close is a reset too, so the response does not look complete", () => {
    const { mesh, client, app: end, forge } = watched();
    client.end();
    settle(mesh);
    expect(end.hasEnded).toBe(true);
    end.send("half of the ans");
    settle(mesh);
    forge("client");
    expect([client.closed, client.hasEnded]).toEqual([CUT, false]);
  });
});

describe("detection", () => {
  test("HTTP on an undeclared port is carried as HTTP", () => {
    const mesh = meshOf("auto");
    app(mesh, (end) => {
      end.onText = () => end.send("HTTP/1.1 204 No Content\r\n\r\n");
    });
    const client = dial(mesh);
    for (const byte of "GET / HTTP/1.1\r\nhost: a\r\n\r\n") {
      client.send(byte);
      mesh.clock.pass(3);
    }
    settle(mesh);
    expect(client.text).toStartWith("HTTP/1.1 204");
    expect(mesh.server.count("istio_requests_total")).toBe(1);
  });

  test("anything else is carried opaque, from its first byte", () => {
    const mesh = meshOf("auto");
    app(mesh, echo);
    const client = dial(mesh);
    client.send("\u0000\u0001 hello");
    settle(mesh);
    expect(client.text).toBe("\u0000\u0001 hello");
  });

  test.each([
    'CONNECT {"verbose":false}\r\nPING\r\n',
    "OPTIONS * RTSP/1.0\r\nCSeq: 1\r\n\r\n",
    "CONNECT example.com:443 HTTP/1.1\r\nHost: example.com:443\r\n\r\n",
    "GET http://example.com/ HTTP/1.1\r\nHost: example.com\r\n\r\n",
    "GET /\r\n",
  ])("near-HTTP and forward proxy requests are carried opaque: %j", (text) => {
    for (const size of [1, 7, 1000]) {
      const mesh = meshOf("auto");
      app(mesh, echo);
      const client = dial(mesh);
      for (let at = 0; at < text.length; at += size) {
        client.send(text.slice(at, at + size));
        mesh.clock.pass(1);
      }
      settle(mesh);
      expect(client.text).toBe(text);
    }
  });

  test("a slow request line is detected as HTTP, and an unfinished one goes to the app as opaque", () => {
    const mesh = meshOf("auto");
    const received: string[] = [];
    app(mesh, (end) => {
      end.onText = () => received.push(end.text);
    });
    const [slow, stuck] = [dial(mesh), dial(mesh)];
    for (const client of [slow, stuck]) client.send(`GET /${"a".repeat(2_000)}`);
    settle(mesh, 5_000);
    slow.send(" HTTP/1.1\r\nhost: a\r\n\r\n");
    settle(mesh);
    expect(received.map((text) => text.includes("x-request-id"))).toEqual([true]);
    settle(mesh, 6_000);
    expect(received[1]).toBe(`GET /${"a".repeat(2_000)}`);
  });

  test("a client that waits for the server is carried opaque after detectTimeoutMs, once", () => {
    const mesh = meshOf("auto");
    app(mesh, (end) => end.send("220 ready\r\n"));
    const client = dial(mesh);
    settle(mesh, 980);
    expect(client.text).toBe("");
    settle(mesh, 60);
    expect(client.text).toBe("220 ready\r\n");
    const next = dial(mesh);
    settle(mesh, 20);
    expect(next.text).toBe("220 ready\r\n");
  });

  test("a silent client with a silent server does not mark the port as opaque", () => {
    const mesh = meshOf("auto");
    let received = "";
    app(mesh, (end) => {
      end.onText = () => {
        received = end.text;
      };
    });
    dial(mesh);
    settle(mesh, 1_100);
    const late = dial(mesh);
    settle(mesh, 20);
    late.send("GET / HTTP/1.1\r\nhost: server\r\n\r\n");
    settle(mesh);
    expect(received).toContain("x-request-id");
  });

  test("a port marked as server-first is detected again once a client sends first", () => {
    const mesh = meshOf("auto");
    let speaksFirst = true;
    const received: string[] = [];
    app(mesh, (end) => {
      if (speaksFirst) end.send("220 ready\r\n");
      else end.onText = () => received.push(end.text);
    });
    dial(mesh);
    settle(mesh, 1_100);
    speaksFirst = false;
    const get = "GET / HTTP/1.1\r\nhost: server\r\n\r\n";
    for (let i = 0; i < 2; i++) {
      dial(mesh).send(get);
      settle(mesh);
    }
    expect(received[0]).toBe(get);
    expect(received[1]).toContain("x-request-id");
  });
});

describe("strangers", () => {
  test("allow_any passes unknown destinations through in plaintext, and registry_only resets them", () => {
    const mesh = new MeshFixture();
    const outside = mesh.fabric.host("9.9.9.9");
    outside.listen(22, (stream) => echo(new TextEnd().attach(stream)));
    const dialUnknown = () => {
      const end = new TextEnd();
      end.attach(mesh.client.dialOut({ address: "9.9.9.9", port: 22 }, end));
      end.send("ssh");
      settle(mesh);
      return end;
    };
    expect(dialUnknown().text).toBe("ssh");
    mesh.swapClient({ outboundPolicy: "registry_only" });
    expect(dialUnknown().closed?.is).toBe("failed");
  });

  test("a Host that names a mesh service is routed, and any other passes through as HTTP", () => {
    const mesh = new MeshFixture();
    mesh.server.network.listen(8080, (stream) => {
      const end = new TextEnd().attach(stream);
      end.onText = () => end.send("HTTP/1.1 200 OK\r\ncontent-length: 4\r\n\r\nmesh");
    });
    mesh.fabric.host("9.9.9.9").listen(80, (stream) => {
      const end = new TextEnd().attach(stream);
      end.onText = () => end.send("HTTP/1.1 200 OK\r\ncontent-length: 7\r\n\r\noutside");
    });
    for (const [host, body] of [
      ["server.default", "mesh"],
      ["example.com", "outside"],
    ]) {
      const end = new TextEnd();
      end.attach(mesh.client.dialOut({ address: "9.9.9.9", port: 80 }, end));
      end.send(`GET / HTTP/1.1\r\nhost: ${host}\r\n\r\n`);
      settle(mesh);
      expect(end.text).toEndWith(body ?? "");
    }
    const requests = (name: string) =>
      mesh.client.count("istio_requests_total", { destination_service_name: name });
    expect([requests("server"), requests("PassthroughCluster")]).toEqual([1, 1]);
  });

  test("a process of no workload has the host's identity", () => {
    const mesh = new MeshFixture();
    const identities: (string | undefined)[] = [];
    mesh.server.network.listenMesh(15008, {
      identityOf: () => "spiffe://mesh/ns/default/sa/server",
      accept: (stream) => identities.push(stream.mesh?.identity),
    });
    for (const caller of ["none", 0] as const) {
      const end = new TextEnd();
      end.attach(mesh.client.dialOut(TO, end, caller));
      end.send("GET / HTTP/1.1\r\nhost: a\r\n\r\n");
      settle(mesh);
    }
    expect(identities).toEqual([
      "spiffe://mesh/ns/ironmesh-system/sa/host.10.0.0.1",
      workload("client").identity,
    ]);
  });
});

test("both agents count a server's reset, and not a client's", () => {
  const mesh = meshOf("tcp");
  const apps = app(mesh, echo);
  const clients = [dial(mesh), dial(mesh), dial(mesh)];
  settle(mesh);
  for (const end of [apps[0], clients[1], clients[2]]) end?.stream?.reset();
  settle(mesh);
  for (const host of [mesh.client, mesh.server])
    expect(host.count("ironmesh_tcp_connections_reset_total")).toBe(1);
});

test("a connection to a service without endpoints counts as failed", () => {
  const mesh = meshOf("tcp");
  const ports = service().ports.map((port) => ({ ...port, protocol: "tcp" as const }));
  mesh.swapClient({ services: [service({ ports })], clusters: [cluster({ endpoints: [] })] });
  dial(mesh);
  settle(mesh);
  expect(mesh.client.count("istio_tcp_connections_closed_total", { response_flags: "UH" })).toBe(1);
});
