// Tests gRPC calls through two agents: statuses, deadlines, retries and message counts.
import { describe, expect, test } from "bun:test";
import { TAGS_LABEL } from "#agent/observe/metrics/series.ts";
import { CODE, FRAME } from "#agent/protocol/http2/frames/frame.ts";
import { settle } from "#test/support/http/http-conversation.ts";
import { Http2End } from "#test/support/http/http2-end.ts";
import {
  type FixtureOptions,
  forwardRoute,
  MeshFixture,
  serverWorkload,
  service,
  VIP,
} from "#test/support/mesh/mesh-fixture.ts";
import { tagWith } from "#test/support/telemetry/expression-tags.ts";

const TO = { address: VIP, port: 80 };
const CALL = [
  [":method", "POST"],
  [":scheme", "http"],
  [":path", "/pkg.Service/Method"],
  [":authority", "server"],
  ["content-type", "application/grpc"],
  ["te", "trailers"],
] as const;
const GRPC_HEAD = [
  [":status", "200"],
  ["content-type", "application/grpc"],
] as const;

interface Call {
  readonly mesh: MeshFixture;
  readonly client: Http2End;
  readonly apps: Http2End[];
}

function grpcMesh(options: FixtureOptions = {}): Call {
  const mesh = new MeshFixture(options);
  const [port] = serverWorkload().ports;
  if (port === undefined) throw new Error("the fixture has a port");
  mesh.swapServer({ workloads: [serverWorkload({ ports: [{ ...port, wireProtocol: "http2" }] })] });
  const apps: Http2End[] = [];
  mesh.server.network.listen(8080, (stream) => apps.push(new Http2End("server").attach(stream)));
  const client = new Http2End("client");
  client.attach(mesh.client.dialOut(TO, client));
  settle(mesh, 50);
  client.take();
  return { mesh, client, apps };
}

function begun(
  options: FixtureOptions = {},
  fields: readonly (readonly [string, string])[] = [],
): Call {
  const call = grpcMesh(options);
  call.client.headers(1, [...CALL, ...fields], false);
  call.client.data(1, "\0\0\0\0\x02hi", true);
  settle(call.mesh, 20);
  return call;
}

const counted = ({ mesh }: Call, labels: Record<string, string>) =>
  (["source", "destination"] as const).map((reporter) => {
    const side = reporter === "source" ? mesh.client : mesh.server;
    return side.count("istio_requests_total", { reporter, request_protocol: "grpc", ...labels });
  });

describe("the gRPC status", () => {
  test("is read from trailers and from trailers-only responses, on both sides", () => {
    const call = begun();
    call.apps[0]?.headers(1, GRPC_HEAD, false);
    call.apps[0]?.data(1, "\0\0\0\0\x01x");
    call.apps[0]?.headers(1, [
      ["grpc-status", "9"],
      ["grpc-message", "no"],
    ]);
    settle(call.mesh);
    expect(call.client.take().at(-1)).toBe("HEADERS 1 grpc-status=9 grpc-message=no END");
    expect(counted(call, { response_code: "200", grpc_response_status: "9" })).toEqual([1, 1]);
    call.client.headers(3, CALL);
    settle(call.mesh, 20);
    call.apps[0]?.headers(3, [...GRPC_HEAD, ["grpc-status", "5"]]);
    settle(call.mesh);
    expect(call.client.take()[0]).toStartWith(
      "HEADERS 3 :status=200 content-type=application/grpc grpc-status=5",
    );
    expect(counted(call, { response_code: "200", grpc_response_status: "5" })).toEqual([1, 1]);
  });

  test("of a local reply is sent in a trailers-only response", () => {
    const denied = grpcMesh();
    const [port] = serverWorkload().ports;
    if (port === undefined) throw new Error("the fixture has a port");
    denied.mesh.swapServer({
      workloads: [
        serverWorkload({
          ports: [{ ...port, wireProtocol: "http2" }],
          authorization: { deny: [], allow: [{ policy: "default/nobody", rules: [] }] },
        }),
      ],
    });
    denied.client.headers(1, CALL);
    settle(denied.mesh);
    const [response] = denied.client.take();
    expect(response).toStartWith(
      "HEADERS 1 :status=200 content-type=application/grpc grpc-status=7 grpc-message=RBAC",
    );
    expect(response).toEndWith(" END");
    expect(response).toContain("x-ironmesh-decision=");
    expect(counted(denied, { response_code: "200", grpc_response_status: "7" })).toEqual([1, 1]);
  });

  test("is UNAVAILABLE if the app dies during its response", () => {
    const call = begun();
    call.apps[0]?.headers(1, GRPC_HEAD, false);
    call.apps[0]?.data(1, "\0\0\0\0\x01x");
    settle(call.mesh);
    call.apps[0]?.end.stream?.reset();
    settle(call.mesh);
    expect(call.client.take().at(-1)).toStartWith("HEADERS 1 grpc-status=14 ");
    expect(counted(call, { grpc_response_status: "14" })).toEqual([1, 1]);
  });

  test("is UNAVAILABLE if the app is down, and UNIMPLEMENTED without a route", () => {
    const down = grpcMesh();
    down.mesh.server.network.unlisten(8080);
    down.client.headers(1, CALL);
    settle(down.mesh, 3_000);
    expect(down.client.take()[0]).toContain("grpc-status=14 grpc-message=upstream connect error");
    const none = grpcMesh();
    const uri = { is: "prefix", value: "/other" } as const;
    none.mesh.swapClient({ services: [service({}, [{ ...forwardRoute(), matches: [{ uri }] }])] });
    none.client.headers(1, CALL);
    settle(none.mesh);
    expect(none.client.take()[0]).toContain("grpc-status=12");
  });
});

describe("the gRPC deadline", () => {
  test("gives DEADLINE_EXCEEDED and cancels the app's stream", () => {
    const call = begun({}, [["grpc-timeout", "300m"]]);
    settle(call.mesh, 200);
    expect(call.client.take()).toEqual([]);
    settle(call.mesh, 200);
    expect(call.client.take()[0]).toContain("grpc-status=4 grpc-message=upstream request timeout");
    expect(call.apps[0]?.take()).toContain(`RST 1 ${CODE.cancel}`);
    expect(counted(call, { grpc_response_status: "4" })).toEqual([1, 1]);
  });

  test.each([
    ["its client's", [["grpc-timeout", "300m"]] as const, {}],
    ["its route's", [], { timeoutMs: 300 }],
  ])("ends a begun stream with DEADLINE_EXCEEDED, if it is %s", (_name, fields, route) => {
    for (const isSent of [true, false]) {
      const { mesh, client, apps } = grpcMesh();
      mesh.swapClient({ services: [service({}, [forwardRoute(route)])] });
      client.headers(1, [...CALL, ...fields], isSent);
      settle(mesh, 20);
      apps[0]?.headers(1, GRPC_HEAD, false);
      apps[0]?.data(1, "\0\0\0\0\x01x");
      settle(mesh, 400);
      expect(client.take()).toContain(
        "HEADERS 1 grpc-status=4 grpc-message=upstream request timeout END",
      );
      expect(apps[0]?.take()).toContain(`RST 1 ${CODE.cancel}`);
    }
  });

  test.each([
    [100, 0],
    [940, 1],
  ])("of 1 s, if its client cancels after %d ms, counts as exceeded %d times", (afterMs, count) => {
    for (const hasHead of [true, false]) {
      const call = begun({}, [["grpc-timeout", "1S"]]);
      if (hasHead) call.apps[0]?.headers(1, GRPC_HEAD, false);
      settle(call.mesh, afterMs);
      call.client.word(FRAME.rstStream, 1, CODE.cancel);
      settle(call.mesh);
      expect(counted(call, { response_flags: "DC", grpc_response_status: "4" })).toEqual([
        count,
        count,
      ]);
    }
  });

  test("resets a begun response that is not gRPC, so that it cannot look complete", () => {
    const call = begun({}, [["grpc-timeout", "300m"]]);
    call.apps[0]?.headers(1, [[":status", "200"]], false);
    call.apps[0]?.data(1, "<html>");
    settle(call.mesh, 400);
    expect(call.client.take().at(-1)).toStartWith("RST 1 ");
  });

  test("ends a call during an injected delay, which then reaches no app", () => {
    const { mesh, client, apps } = grpcMesh();
    const fault = { delay: { percent: 100, ms: 1_000 } };
    mesh.swapClient({ services: [service({}, [forwardRoute({ fault })])] });
    client.headers(1, [...CALL, ["grpc-timeout", "300m"]]);
    settle(mesh, 400);
    expect(client.take()[0]).toContain("grpc-status=4");
    settle(mesh, 2_000);
    expect(apps).toHaveLength(0);
  });

  test("does not extend the route's timeout, and is ignored if invalid", () => {
    const call = grpcMesh();
    call.mesh.swapClient({ services: [service({}, [forwardRoute({ timeoutMs: 100 })])] });
    call.client.headers(1, [...CALL, ["grpc-timeout", "5S"]]);
    settle(call.mesh, 150);
    expect(call.client.take()[0]).toContain("grpc-status=4");
    const open = begun({}, [["grpc-timeout", "soon"]]);
    settle(open.mesh, 10_000);
    expect(open.client.take()).toEqual([]);
  });

  test("is not replaced by the body timeout for a streaming caller that is silent", () => {
    const call = grpcMesh({ config: { bodyTimeoutMs: 1_000, streamIdleTimeoutMs: 60_000 } });
    call.client.headers(1, CALL, false);
    settle(call.mesh, 20_000);
    expect(call.client.take()).toEqual([]);
    call.client.data(1, "\0\0\0\0\0", true);
    settle(call.mesh);
    expect(call.apps[0]?.take().at(-1)).toEndWith("END");
  });
});

test("a call that gets UNAVAILABLE before any message is retried", () => {
  const call = begun();
  const response = (id: number, status: string) => {
    call.apps[0]?.headers(id, [...GRPC_HEAD, ["grpc-status", status]]);
    settle(call.mesh, 300);
  };
  response(1, "14");
  expect(call.client.take()).toEqual([]);
  const heads = call.apps.flatMap((app) => app.take()).filter((line) => line.startsWith("HEADERS"));
  expect(heads).toHaveLength(2);
  response(3, "0");
  expect(call.client.take()[0]).toContain("grpc-status=0");
});

test("a call is not retried by default if the app resets it, because it may have run", () => {
  const call = begun({ sharesConnections: true });
  call.apps[0]?.word(FRAME.rstStream, 1, CODE.internalError);
  settle(call.mesh, 300);
  expect(call.client.take()[0]).toContain("grpc-status=14");
  const heads = call.apps.flatMap((app) => app.take()).filter((line) => line.startsWith("HEADERS"));
  expect(heads).toHaveLength(1);
});

describe("gRPC messages", () => {
  const messages = ({ mesh }: Call) =>
    (["source", "destination"] as const).map((reporter) => {
      const side = reporter === "source" ? mesh.client : mesh.server;
      const labels = { reporter, request_protocol: "grpc" };
      return [
        side.count("istio_request_messages_total", labels),
        side.count("istio_response_messages_total", labels),
      ];
    });

  test("are counted under expression tags too", () => {
    const call = grpcMesh();
    tagWith(call.mesh.server, "request.url_path");
    call.client.headers(1, CALL, false);
    call.client.data(1, "\0\0\0\0\x02hi", false);
    settle(call.mesh, 20);
    const labels = { [TAGS_LABEL]: '[["tag","/pkg.Service/Method"]]' };
    expect(call.mesh.server.count("istio_request_messages_total", labels)).toBe(1);
  });

  test("are counted during the call, on both sides, at any split into frames", () => {
    const call = begun();
    expect(messages(call)).toEqual([
      [1, 0],
      [1, 0],
    ]);
    const open = grpcMesh();
    open.client.headers(1, CALL, false);
    for (const piece of ["\0\0\0\0\x02h", "i\0\0", "\0\0\0\x01\0\0\0\x05he", "llo\0"])
      open.client.data(1, piece);
    settle(open.mesh, 20);
    expect(messages(open)).toEqual([
      [3, 0],
      [3, 0],
    ]);
    open.apps[0]?.headers(1, GRPC_HEAD, false);
    open.apps[0]?.data(1, "\0\0\0\0\x01x\0\0\0\0\0\0\0\0\0\x03ab");
    settle(open.mesh, 20);
    expect(messages(open)).toEqual([
      [3, 2],
      [3, 2],
    ]);
    open.apps[0]?.data(1, "c");
    open.client.data(1, "\0\0\0\0", true);
    settle(open.mesh, 20);
    open.apps[0]?.headers(1, [["grpc-status", "0"]]);
    settle(open.mesh);
    expect(messages(open)).toEqual([
      [4, 3],
      [4, 3],
    ]);
    expect(counted(open, { grpc_response_status: "0" })).toEqual([1, 1]);
  });

  test("are counted per call, and once by the caller if the call is retried", () => {
    const call = begun();
    call.apps[0]?.headers(1, [...GRPC_HEAD, ["grpc-status", "14"]]);
    settle(call.mesh, 300);
    call.apps[0]?.headers(3, GRPC_HEAD, false);
    call.apps[0]?.data(3, "\0\0\0\0\x09cut");
    call.apps[0]?.headers(3, [["grpc-status", "0"]]);
    settle(call.mesh);
    call.client.headers(3, CALL, false);
    call.client.data(3, "\0\0\0\0\x02hi", true);
    settle(call.mesh, 20);
    call.apps[0]?.headers(5, GRPC_HEAD, false);
    call.apps[0]?.data(5, "\0\0\0\0\x01x");
    call.apps[0]?.headers(5, [["grpc-status", "0"]]);
    settle(call.mesh);
    // The destination's agent carried both attempts.
    expect(messages(call)).toEqual([
      [2, 1],
      [3, 1],
    ]);
  });

  test("are not counted for a rejected call or a non-gRPC request", () => {
    const down = grpcMesh();
    down.mesh.swapClient({ services: [service({}, [forwardRoute()])], endpoints: [] });
    down.client.headers(1, CALL, false);
    down.client.data(1, "\0\0\0\0\x02hi", true);
    settle(down.mesh);
    const plain = grpcMesh();
    plain.client.headers(
      1,
      CALL.filter(([name]) => name !== "content-type"),
      false,
    );
    plain.client.data(1, "\0\0\0\0\x02hi", true);
    settle(plain.mesh, 20);
    plain.apps[0]?.headers(1, [[":status", "200"]], false);
    plain.apps[0]?.data(1, "\0\0\0\0\x01x", true);
    settle(plain.mesh);
    for (const call of [down, plain])
      expect(messages(call)).toEqual([
        [0, 0],
        [0, 0],
      ]);
  });
});
