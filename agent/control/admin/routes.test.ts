// Tests the routes of the agent's admin API.
import { expect, test } from "bun:test";
import { type AdminSource, decisionIdIn, decisionResponse, handleAdminRequest } from "./routes.ts";

const unused = (): never => {
  throw new Error("not asked for");
};
const SOURCE: AdminSource = {
  status: unused,
  snapshot: () => undefined,
  certificates: () => [],
  names: () => [],
  members: unused,
  metrics: () => "",
  notReadyReason: () => undefined,
  isDrained: () => false,
  setAccessLog: unused,
  setLogLevel: unused,
  renew: unused,
  reconnect: unused,
  fault: () => "not_allowed",
};

test("an invalid request target gets 400 and does not crash the agent", () => {
  for (const target of ["//", "http://", "//a:b"]) {
    expect(handleAdminRequest(SOURCE, "GET", target).status).toBe(400);
  }
});

test("a decision is fetched by id, with GET only", () => {
  expect(decisionIdIn("GET", "/decisions/3h7k2q-0a1b2-c")).toBe("3h7k2q-0a1b2-c");
  expect(decisionIdIn("PUT", "/decisions/3h7k2q-0a1b2-c")).toBeUndefined();
  expect(decisionIdIn("GET", "/status")).toBeUndefined();
  expect(decisionResponse({ ok: false, error: "gone: ask anew" })).toMatchObject({
    status: 404,
    body: "gone: ask anew\n",
  });
});

test("thread fault injection must be enabled, and accepts only known threads and kinds", () => {
  const put = (source: AdminSource, queries: string): number =>
    handleAdminRequest(source, "PUT", `/fault?${queries}`).status;
  expect(put(SOURCE, "thread=0&kind=stall")).toBe(403);
  const injected: string[] = [];
  const source: AdminSource = {
    ...SOURCE,
    fault: (thread, kind) => {
      injected.push(`${thread} ${kind}`);
      return thread > 1 ? "no_such_thread" : "done";
    },
  };
  const queries = [
    "thread=1&kind=throw",
    "thread=2&kind=throw",
    "thread=1&kind=burn",
    "kind=throw",
  ];
  expect(queries.map((one) => put(source, one))).toEqual([200, 404, 400, 400]);
  expect(injected).toEqual(["1 throw", "2 throw"]);
  expect(handleAdminRequest(source, "GET", "/fault?thread=1&kind=throw").status).toBe(404);
});
