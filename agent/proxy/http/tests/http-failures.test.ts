// Tests upstream failures: response flags, timeouts, retries and stale pooled connections.

import { describe, expect, test } from "bun:test";
import { TextEnd } from "#test/support/base/text-stream.ts";
import {
  app,
  dial,
  GET,
  ok,
  responding,
  sendRequest,
  settle,
  status,
  withRoute,
} from "#test/support/http/http-conversation.ts";
import {
  cluster,
  endpoint,
  forwardRoute,
  MeshFixture,
  NO_HEADERS,
  SERVER_ID,
  service,
} from "#test/support/mesh/mesh-fixture.ts";
import { INERT_AGENT } from "#test/support/network/inert-capabilities.ts";

describe("upstream failures", () => {
  test("no route is 404 NR, no cluster 503 NC, no endpoint 503 UH", () => {
    const uri = { is: "prefix", value: "/b" } as const;
    const none = withRoute({ ...forwardRoute(), matches: [{ uri }] });
    expect(sendRequest(none)).toStartWith("HTTP/1.1 404 ");
    expect(none.client.count("istio_requests_total", { response_flags: "NR" })).toBe(1);
    const destinations = [{ cluster: undefined, weight: 1, headers: NO_HEADERS }];
    expect(sendRequest(withRoute(forwardRoute({ destinations })))).toStartWith("HTTP/1.1 503 ");
    const empty = new MeshFixture();
    empty.swapClient({ clusters: [cluster({ endpoints: [] })] });
    expect(sendRequest(empty)).toStartWith("HTTP/1.1 503 ");
    expect(empty.client.count("istio_requests_total", { response_flags: "UH" })).toBe(1);
  });

  test("a refused connection is retried on the other endpoint", () => {
    const mesh = new MeshFixture();
    app(
      mesh,
      responding(() => ok()),
    );
    mesh.swapClient({
      clusters: [cluster({ endpoints: [0, 1] })],
      endpoints: [endpoint(0), endpoint(1, { address: "10.0.0.9", id: "10.0.0.9:8080" })],
    });
    for (let i = 0; i < 6; i++) expect(sendRequest(mesh, GET, 1000)).toBe(ok());
  });

  test("an unreachable endpoint gives 503 UF after all retries", () => {
    const mesh = new MeshFixture();
    mesh.server.network.unlisten(15008);
    expect(sendRequest(mesh, GET, 2000)).toStartWith("HTTP/1.1 503 ");
    expect(mesh.client.count("istio_requests_total", { response_flags: "UF,URX" })).toBe(1);
  });

  test("a dial that hangs is repeated for as long as a SYN would be", () => {
    const mesh = withRoute(forwardRoute({ retry: undefined }));
    mesh.fabric.silent.add("10.0.0.2:15008");
    const client = dial(mesh);
    client.send(GET);
    settle(mesh, 126_900);
    expect(client.text).toBe("");
    settle(mesh, 12_000);
    expect(client.text).toStartWith("HTTP/1.1 503 ");
    expect(mesh.client.slots.read(10)).toBe(0);
  });

  test("an app that is down is 503 from its own agent", () => {
    const mesh = new MeshFixture();
    expect(sendRequest(mesh)).toStartWith("HTTP/1.1 503 ");
    expect(mesh.server.count("istio_requests_total", { response_flags: "UF" })).toBe(1);
  });

  test("an app that takes too long is 504 UT after the route's timeout, retries included", () => {
    const mesh = withRoute(forwardRoute({ timeoutMs: 500 }));
    app(mesh, () => undefined);
    const client = dial(mesh);
    client.send(GET);
    settle(mesh, 450);
    expect(client.text).toBe("");
    settle(mesh, 100);
    expect(client.text).toStartWith("HTTP/1.1 504 ");
    expect(mesh.client.count("istio_requests_total", { response_flags: "UT" })).toBe(1);
  });

  test("an attempt that exceeds perTryTimeout is retried", () => {
    const retry = {
      attempts: 2,
      perTryTimeoutMs: 100,
      on: ["5xx"] as const,
      statusCodes: [],
      backoffBaseMs: 25,
    };
    const mesh = withRoute(forwardRoute({ retry }));
    app(mesh, (_end, nth) => (nth === 2 ? ok("third time") : undefined));
    expect(sendRequest(mesh, GET, 1000)).toContain("third time");
  });

  test("a 503 is retried if the policy allows it, with the whole body", () => {
    const retry = {
      attempts: 2,
      perTryTimeoutMs: undefined,
      on: ["5xx"] as const,
      statusCodes: [],
      backoffBaseMs: 25,
    };
    const mesh = withRoute(forwardRoute({ retry }));
    let responses = 0;
    const bodies: string[] = [];
    app(mesh, (end) => {
      const at = end.text.indexOf("\r\n\r\n");
      if (at < 0 || end.text.length < at + 7) return undefined;
      bodies.push(end.text.slice(at + 4));
      end.text = "";
      return responses++ < 2 ? status(503) : ok();
    });
    const text = sendRequest(
      mesh,
      "POST / HTTP/1.1\r\nhost: a\r\ncontent-length: 3\r\n\r\nabc",
      1000,
    );
    expect(text).toBe(ok());
    expect(bodies).toEqual(["abc", "abc", "abc"]);
  });

  test("a connection that responded before its request was complete is not reused", () => {
    const retry = {
      attempts: 1,
      perTryTimeoutMs: undefined,
      on: ["5xx"] as const,
      statusCodes: [],
      backoffBaseMs: 25,
    };
    const mesh = new MeshFixture();
    const seen: string[] = [];
    mesh.server.network.listen(8080, (stream) => {
      const end = new TextEnd().attach(stream);
      const nth = seen.push("") - 1;
      end.onText = () => {
        const isFirst = seen[nth] === "";
        seen[nth] += end.take();
        if (isFirst) end.send(nth === 0 ? status(503) : ok());
      };
    });
    mesh.swapClient({
      services: [service({}, [forwardRoute({ retry })])],
      endpoints: [endpoint(0, { mesh: undefined })],
    });
    const slow = dial(mesh);
    slow.send("POST / HTTP/1.1\r\nhost: a\r\ncontent-length: 300\r\n\r\nabc");
    settle(mesh, 20);
    expect(sendRequest(mesh)).toBe(ok());
    expect(seen[0]).not.toContain("GET ");
  });

  test("a GET is retried if its pooled connection was closed by the server", () => {
    const mesh = new MeshFixture();
    const apps = app(mesh, (end, nth) => {
      if (nth > 0) return end.text.endsWith("\r\n\r\n") ? ok("fresh") : undefined;
      if (end.text.split("\r\n\r\n").length === 2) return ok();
      end.stream?.reset();
      return undefined;
    });
    const client = dial(mesh);
    client.send(GET);
    settle(mesh);
    client.take();
    client.send(GET);
    settle(mesh);
    expect(client.take()).toBe(ok("fresh"));
    expect(apps).toHaveLength(2);
  });

  test("a request is not retried after an interim response, so the client never gets one twice", () => {
    const mesh = new MeshFixture();
    const apps = app(mesh, (end, nth) => {
      if (nth > 0) return ok("fresh");
      if (end.text.split("\r\n\r\n").length === 2) return ok();
      end.send("HTTP/1.1 103 Early Hints\r\n\r\n");
      end.stream?.close();
      return undefined;
    });
    const client = dial(mesh);
    client.send(GET);
    settle(mesh);
    client.take();
    client.send(GET);
    settle(mesh);
    expect(client.take()).toMatch(/^HTTP\/1.1 103 Early Hints\r\n\r\nHTTP\/1.1 503 /);
    expect(apps).toHaveLength(1);
  });

  test("a POST on a closed pooled connection gets 503, because it may have been executed", () => {
    const mesh = new MeshFixture();
    const post = "POST / HTTP/1.1\r\nhost: a\r\ncontent-length: 0\r\n\r\n";
    app(mesh, (end) => {
      if (end.text.split("\r\n\r\n").length === 2) return ok();
      end.stream?.reset();
      return undefined;
    });
    const client = dial(mesh);
    client.send(post);
    settle(mesh);
    client.take();
    client.send(post);
    settle(mesh);
    expect(client.take()).toStartWith("HTTP/1.1 503 ");
  });

  /**
   * Simulates an agent that dies after receiving a request and before responding. With
   * `isStreamOnly` it resets only that stream.
   */
  const endingAgent = (mesh: MeshFixture, isStreamOnly = false): { requests: number } => {
    const seen = { requests: 0 };
    const { network } = mesh.client;
    const dialPlainly = network.dial.bind(network);
    network.dial = (target, handler) => {
      const stream = dialPlainly(target, handler);
      const get = () => ({ ...INERT_AGENT, isSessionGone: !isStreamOnly && !stream.isOpen });
      return Object.defineProperty(stream, "agent", { get });
    };
    mesh.server.network.listenMesh(15008, {
      identityOf: () => SERVER_ID,
      accept: (stream) => {
        if (seen.requests > 0) return mesh.server.plane.accept.mesh(stream);
        const end = new TextEnd();
        end.attach(stream);
        end.onText = () => {
          seen.requests++;
          end.stream?.reset();
        };
      },
    });
    return seen;
  };

  test("a GET is retried if the remote agent dies while it is in flight", () => {
    const mesh = new MeshFixture();
    app(
      mesh,
      responding(() => ok("fresh")),
    );
    const seen = endingAgent(mesh);
    expect(sendRequest(mesh)).toBe(ok("fresh"));
    expect(seen.requests).toBe(1);
  });

  test("a request is not retried if the remote agent resets only its stream, because the app may have it", () => {
    const mesh = new MeshFixture();
    app(
      mesh,
      responding(() => ok("fresh")),
    );
    const seen = endingAgent(mesh, true);
    expect(sendRequest(mesh)).toStartWith("HTTP/1.1 503 ");
    expect(seen.requests).toBe(1);
  });

  test("a POST that crosses a remote agent's drain notice is served, because only the dialler closes idle streams", () => {
    const mesh = new MeshFixture({ sharesConnections: true });
    app(
      mesh,
      responding(() => ok("told")),
    );
    const client = dial(mesh);
    client.send("GET / HTTP/1.1\r\nhost: server\r\n\r\n");
    settle(mesh);
    expect(client.take()).toBe(ok("told"));
    mesh.server.streams?.drain();
    mesh.server.plane.drain.start();
    client.send("POST / HTTP/1.1\r\nhost: server\r\ncontent-length: 0\r\n\r\n");
    settle(mesh, 100);
    expect(client.take()).toBe(ok("told"));
    expect(mesh.server.plane.openConnections).toBe(0);
    expect(mesh.server.streams.pollDrained()).toBe(true);
  });

  test("a POST to an agent that dies gets 503 UC and is not retried", () => {
    const mesh = new MeshFixture();
    app(
      mesh,
      responding(() => ok()),
    );
    endingAgent(mesh);
    const post = "POST / HTTP/1.1\r\nhost: server\r\ncontent-length: 0\r\n\r\n";
    expect(sendRequest(mesh, post)).toStartWith("HTTP/1.1 503 ");
    expect(mesh.client.count("istio_requests_total", { response_flags: "UC" })).toBe(1);
  });

  test("a truncated response resets the client's connection too", () => {
    const mesh = new MeshFixture();
    app(mesh, (end) => {
      end.send("HTTP/1.1 200 OK\r\ncontent-length: 100\r\n\r\nonly this");
      end.end();
      return undefined;
    });
    const client = dial(mesh);
    client.send(GET);
    settle(mesh);
    expect(client.text).toContain("only this");
    expect(client.closed).toEqual({ is: "failed", code: "ECONNRESET" });
  });

  test("a response that is not HTTP gives 502 UPE", () => {
    const mesh = new MeshFixture();
    app(mesh, () => "220 smtp ready\r\n\r\n");
    expect(sendRequest(mesh)).toStartWith("HTTP/1.1 502 ");
    expect(mesh.server.count("istio_requests_total", { response_flags: "UPE" })).toBe(1);
  });
});

test("a request body that turns invalid during its response resets the connection, without a second response", () => {
  const mesh = new MeshFixture();
  app(mesh, (end) =>
    end.text.includes("abc") ? "HTTP/1.1 200 OK\r\ncontent-length: 100\r\n\r\npart" : undefined,
  );
  const client = dial(mesh);
  client.send("POST / HTTP/1.1\r\nhost: a\r\ntransfer-encoding: chunked\r\n\r\n3\r\nabc\r\n");
  settle(mesh);
  expect(client.take()).toEndWith("part");
  client.send("nonsense\r\n");
  settle(mesh);
  expect(client.text).toBe("");
  expect(client.closed).toMatchObject({ is: "failed" });
});
