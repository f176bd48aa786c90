// Compares the agent with the real Envoy where a call depends on earlier ones: ejection, the
// endpoint of a retry, and affinity.
import { expect, test } from "bun:test";
import {
  type AppResponse,
  type Call,
  type Field,
  type Message,
  OK,
  type Outcome,
  valuesOf,
} from "./call.ts";
import { until } from "./envoy.ts";
import { readMessage, requestText } from "./http1-text.ts";
import { useIstio } from "./istio.ts";
import { LISTED, PREDICATES } from "./known-differences.ts";
import { startAgent, startEnvoy } from "./outbound.ts";
import { callThrough, type RunningProxy } from "./running-proxy.ts";

const istio = useIstio();

const CALLS = 20;
const CLIENT_FAILURES = "Failures that a client can cause";
const LOCAL_FAILURES = "consecutiveLocalOriginFailures";
const REJECTIONS = "gRPC status in a 4xx response";
const RETRY_BUDGET = "Concurrent retries";
const CLIENT_DEADLINE = "Client's deadline";
/** These need an outage or two agents, so only the simulated mesh shows them, without Envoy. */
const NOT_COMPARED = ["All endpoints are unreachable", "Default retry of gRPC's UNAVAILABLE"];

const destinationRule = (policy: string): string => `
apiVersion: networking.istio.io/v1
kind: DestinationRule
metadata: { name: policy }
spec: { host: reviews, trafficPolicy: { ${policy} } }
`;
const route = (retries: string): string => `---
apiVersion: networking.istio.io/v1
kind: VirtualService
metadata: { name: reviews }
spec: { hosts: [reviews], http: [{ retries: ${retries}, route: [{ destination: { host: reviews } }] }] }
`;
const ejecting = (fields = "consecutive5xxErrors: 2"): string =>
  destinationRule(
    `loadBalancer: { simple: ROUND_ROBIN }, outlierDetection: { ${fields}, maxEjectionPercent: 100, baseEjectionTime: 1h }`,
  ) + route("{ attempts: 0 }");

const GRPC: Field = ["content-type", "application/grpc"];
const grpcStatus = (status: number): Message => ({
  start: "200",
  fields: [GRPC, ["grpc-status", String(status)]],
  body: "",
});
const COMMON = { name: "", caller: "page", service: "reviews" };
const HTTP_CALL: Call = {
  ...COMMON,
  port: 9080,
  protocol: "HTTP/1.1",
  request: { start: "GET /", fields: [["host", "reviews"]], body: "" },
  responses: [OK],
};
const grpcCall = (...fields: Field[]): Call => ({
  ...COMMON,
  port: 9090,
  protocol: "HTTP/2",
  request: {
    start: "POST /reviews.Reviews/Get",
    fields: [["host", "reviews"], GRPC, ...fields],
    body: "\0\0\0\0\0",
  },
  responses: [grpcStatus(0)],
});

/** Runs `use` with a new agent, and then with new clusters in Envoy. */
async function inBoth<T>(
  yaml: string,
  call: Call,
  use: (proxy: RunningProxy) => Promise<T>,
): Promise<{ ours: T; envoy: T }> {
  const run = async (starting: Promise<RunningProxy>): Promise<T> => {
    using proxy = await starting;
    await proxy.apply({ yaml, calls: [call] });
    return await use(proxy);
  };
  return { ours: await run(startAgent([])), envoy: await run(startEnvoy(istio)) };
}

async function repeat(proxy: RunningProxy, call: Call, count = CALLS): Promise<Outcome[]> {
  const outcomes: Outcome[] = [];
  for (let i = 0; i < count; i++) {
    outcomes.push(await callThrough(proxy, call));
    await proxy.settle?.();
  }
  return outcomes;
}

const isFailure = ({ response }: Outcome): boolean =>
  response.start !== "200" || !["", "0"].includes(valuesOf(response, "grpc-status").join());

/** Counts the failed calls after version v1 has begun to respond with `response`. */
const failuresOf = (yaml: string, call: Call, response: AppResponse) =>
  inBoth(yaml, call, async (proxy) => {
    await repeat(proxy, call, 4);
    proxy.apps.byVersion.set("v1", response);
    return (await repeat(proxy, call)).filter(isFailure).length;
  });

test.each([2, 4, 12, 13, 14, 15])("gRPC status %d ejects an endpoint", async (status) => {
  expect(await failuresOf(ejecting(), grpcCall(), grpcStatus(status))).toEqual({
    ours: 2,
    envoy: 2,
  });
});

test.each([1, 5, 8])("gRPC status %d ejects no endpoint", async (status) => {
  expect(await failuresOf(ejecting(), grpcCall(), grpcStatus(status))).toEqual({
    ours: CALLS / 2,
    envoy: CALLS / 2,
  });
});

const GATEWAY_ERRORS = "consecutive5xxErrors: 0, consecutiveGatewayErrors: 3";
test.each<[string, string, Call, AppResponse, number]>([
  ["status 500", "consecutive5xxErrors: 2", HTTP_CALL, { ...OK, start: "500" }, 2],
  ["a reset", "consecutive5xxErrors: 2", HTTP_CALL, "reset", 2],
  ["status 503", GATEWAY_ERRORS, HTTP_CALL, { ...OK, start: "503" }, 3],
  ["status 500", GATEWAY_ERRORS, HTTP_CALL, { ...OK, start: "500" }, CALLS / 2],
  ["UNAVAILABLE", GATEWAY_ERRORS, grpcCall(), grpcStatus(14), 3],
  ["INTERNAL", GATEWAY_ERRORS, grpcCall(), grpcStatus(13), CALLS / 2],
])("%s fails as many calls as in Envoy with %s", async (_, fields, call, response, failures) => {
  expect(await failuresOf(ejecting(fields), call, response)).toEqual({
    ours: failures,
    envoy: failures,
  });
});

test(`${CLIENT_FAILURES}: an unknown method ejects every endpoint only in Envoy`, async () => {
  const known = grpcCall();
  const unknown = {
    ...known,
    request: { ...known.request, start: "POST /reviews.Reviews/Unknown" },
    responses: [grpcStatus(12)],
  };
  const failures = await inBoth(ejecting(), known, async (proxy) => {
    for (const call of [known, unknown]) await repeat(proxy, call);
    return (await repeat(proxy, known)).filter(isFailure).length;
  });
  expect(failures).toEqual({ ours: 0, envoy: CALLS });
});

test(`${CLIENT_DEADLINE}: only the agent ejects an endpoint at which clients give up`, async () => {
  const call = { ...grpcCall(["grpc-timeout", "2S"]), waitMs: 1_500 };
  const failures = await inBoth(ejecting(), call, async (proxy) => {
    proxy.apps.byVersion.set("v1", "nothing");
    await repeat(proxy, call, 8);
    return (await repeat(proxy, call, 2)).filter(isFailure).length;
  });
  expect(failures).toEqual({ ours: 0, envoy: 1 });
});

test(`${LOCAL_FAILURES}: only the agent ejects an endpoint that resets each connection`, async () => {
  const yaml = ejecting("splitExternalLocalOriginErrors: true, consecutiveLocalOriginFailures: 4");
  expect(await failuresOf(yaml, HTTP_CALL, "reset")).toEqual({ ours: 4, envoy: CALLS / 2 });
});

test(`${REJECTIONS}: only Envoy ejects an endpoint that rejects a call`, async () => {
  const failures = await failuresOf(ejecting(), grpcCall(), { ...grpcStatus(13), start: "415" });
  expect(failures).toEqual({ ours: CALLS / 2, envoy: 2 });
});

test("a retry goes to the other endpoint", async () => {
  const yaml =
    destinationRule("loadBalancer: { simple: ROUND_ROBIN }") +
    route("{ attempts: 1, retryOn: 5xx }");
  expect(await failuresOf(yaml, HTTP_CALL, { ...OK, start: "500" })).toEqual({ ours: 0, envoy: 0 });
});

test(`${RETRY_BUDGET}: only the agent limits them by default`, async () => {
  const call: Call = { ...HTTP_CALL, responses: [{ ...OK, start: "500" }, "nothing"] };
  const retries = await inBoth(route("{ attempts: 1, retryOn: '500' }"), call, async (proxy) => {
    using sockets = new DisposableStack();
    let count = 0;
    for (let i = 0; i < 5; i++) {
      const { call: sent, requests } = proxy.apps.expect(call);
      const socket = sockets.adopt(await proxy.connect(sent), (open) => open.destroy());
      socket.resume().write(requestText(sent.request));
      await until(
        "the call fails or is retried",
        () => socket.bytesRead > 0 || requests.length > 1,
      );
      count += requests.length - 1;
    }
    return count;
  });
  expect(retries).toEqual({ ours: 3, envoy: 5 });
});

test("a generated affinity cookie has one value for each connection", async () => {
  const yaml = destinationRule(
    "loadBalancer: { consistentHash: { httpCookie: { name: sticky, ttl: 1h } } }",
  );
  const counts = await inBoth(yaml, HTTP_CALL, async (proxy) => {
    const cookies = new Set<string>();
    const socket = await proxy.connect(HTTP_CALL);
    for (let i = 0; i < 3; i++) {
      socket.write(requestText(proxy.apps.expect(HTTP_CALL).call.request));
      let text = "";
      while (readMessage(text) === undefined)
        text += await new Promise((resolve) => socket.once("data", resolve));
      for (const cookie of valuesOf(readMessage(text)?.message ?? OK, "set-cookie"))
        cookies.add(cookie);
    }
    socket.destroy();
    return cookies.size;
  });
  expect(counts).toEqual({ ours: 1, envoy: 1 });
});

test("the page lists exactly the differences that the tests know", () => {
  expect(LISTED.toSorted()).toEqual(
    [
      ...Object.keys(PREDICATES),
      ...NOT_COMPARED,
      CLIENT_FAILURES,
      CLIENT_DEADLINE,
      LOCAL_FAILURES,
      REJECTIONS,
      RETRY_BUDGET,
    ].sort(),
  );
});
