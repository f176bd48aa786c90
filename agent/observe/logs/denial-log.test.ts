// Tests the bounded log of denied requests that `explain` reads.

import { describe, expect, test } from "bun:test";
import { hostTag, tagOf } from "#agent/api/session/decisions.ts";
import { type LogFields, SILENT_LOG } from "#agent/base/log.ts";
import type { RequestView } from "#agent/policy/request-view.ts";
import { headerReader } from "#agent/policy/request-view.ts";
import { serverWorkload } from "#test/support/mesh/mesh-fixture.ts";
import { type Denial, DenialLog } from "./denial-log.ts";

const when = (...names: string[]) =>
  names.map((name) => ({ key: { is: "header", name } as const, values: ["x"] }));
const server = (...headers: string[]) =>
  serverWorkload({
    authorization: {
      deny: [],
      allow: [{ policy: "default/p", rules: [{ from: [], to: [], when: when(...headers) }] }],
    },
  });

const request = (path: string, headers: Record<string, string> = {}): RequestView => ({
  method: "GET",
  path,
  authority: "server",
  scheme: "http",
  ...headerReader(Object.entries(headers)),
});

const WORKLOAD = server();
const AUTHENTICATED = { identity: "spiffe://mesh/ns/default/sa/client", address: "10.0.0.1" };
const denial = (changes: Partial<Denial> = {}): Denial => ({
  cause: "authorization",
  by: "default/p",
  caller: AUTHENTICATED,
  workload: WORKLOAD,
  service: "server.default.mesh",
  destination: { address: "10.0.0.2", port: 8080 },
  request: request("/a?token=1"),
  ...changes,
});

class Fixture {
  nowMs = 1_000_000;
  readonly lines: LogFields[] = [];
  readonly denials = new DenialLog(
    { nonce: 7, hashSeed: 3 },
    {
      wallMs: () => this.nowMs,
      log: { ...SILENT_LOG, info: (_, fields) => void this.lines.push(fields ?? {}) },
    },
  );
  constructor() {
    this.denials.update("north", { epoch: 1, version: 1 });
  }
}

describe("a decision", () => {
  test("is found by an id that identifies its host without naming it", () => {
    const { denials } = new Fixture();
    const id = denials.record(denial());
    expect(id).toMatch(/^[0-9a-z]{6}-00007-1$/);
    expect(tagOf(id)).toBe(hostTag("north"));
    expect(id).not.toContain("north");
    expect(denials.find(id)).toEqual({
      workload: WORKLOAD,
      record: {
        id,
        cause: "authorization",
        by: "default/p",
        firstAtMs: 1_000_000,
        lastAtMs: 1_000_000,
        times: 1,
        epoch: 1,
        version: 1,
        from: AUTHENTICATED,
        to: {
          workload: "default/server",
          service: "server.default.mesh",
          address: "10.0.0.2",
          port: 8080,
        },
        request: { method: "GET", path: "/a", host: "server", headers: [], notRecorded: [] },
      },
    });
    expect(denials.find(`${id}0`)).toBeUndefined();
  });

  test("is counted when repeated, and any difference creates a new record", () => {
    const fixture = new Fixture();
    const { denials } = fixture;
    const id = denials.record(denial());
    fixture.nowMs += 5_000;
    expect(denials.record(denial({ request: request("/a?token=2") }))).toBe(id);
    expect(denials.find(id)?.record).toMatchObject({ times: 2, lastAtMs: 1_005_000 });
    const others = [
      denial({ request: request("/b") }),
      denial({ by: "default/q" }),
      denial({ caller: { ...AUTHENTICATED, address: "10.0.0.9" } }),
      denial({ destination: { address: "10.0.0.2", port: 81 } }),
      denial({ request: undefined }),
    ].map((one) => denials.record(one));
    expect(new Set([id, ...others]).size).toBe(6);
    denials.update("north", { epoch: 1, version: 2 });
    expect(denials.record(denial())).not.toBe(id);
  });

  test("keeps the policies of the last versions only", () => {
    const { denials } = new Fixture();
    const id = denials.record(denial());
    for (let version = 2; version <= 4; version++) denials.update("north", { epoch: 1, version });
    expect(denials.find(id)?.workload).toBe(WORKLOAD);
    denials.update("north", { epoch: 1, version: 5 });
    expect(denials.find(id)).toMatchObject({ workload: undefined, record: { version: 1 } });
  });
});

describe("a recorded request", () => {
  test("has a long path and host truncated and marked as such", () => {
    const { denials } = new Fixture();
    const long = { ...request(`/${"p".repeat(60_000)}`), authority: "h".repeat(300) };
    const { record } = denials.find(denials.record(denial({ request: long }))) ?? {};
    expect(record?.request?.path).toHaveLength(512);
    expect(record?.request?.host).toHaveLength(256);
    expect(record?.request?.notRecorded).toEqual([":path", ":authority"]);
    const query = request(`/a?${"q".repeat(60_000)}`);
    expect(denials.find(denials.record(denial({ request: query })))?.record.request).toMatchObject({
      path: "/a",
      notRecorded: [],
    });
  });

  test("keeps only headers that a policy names, except secrets and long values", () => {
    const { denials } = new Fixture();
    const workload = server("x-team", "authorization", "cookie", "x-api-key", "x-long", "x-absent");
    const headers = {
      "x-team": "blue",
      "x-other": "never",
      authorization: "Bearer s3cret",
      cookie: "sid=s3cret",
      "x-api-key": "s3cret",
      "x-long": "l".repeat(129),
    };
    const withHeaders = denial({ workload, request: request("/a", headers) });
    const found = denials.find(denials.record(withHeaders));
    expect(found?.record.request?.headers).toEqual([["x-team", "blue"]]);
    expect(found?.record.request?.notRecorded).toEqual([
      "authorization",
      "cookie",
      "x-api-key",
      "x-long",
    ]);
    expect(JSON.stringify(found?.record)).not.toContain("s3cret");
  });

  test("records each line of a repeated header, so that `explain` evaluates the same values", () => {
    const { denials } = new Fixture();
    const lines = [
      ["x-team", "blue"],
      ["x-team", "red"],
    ] as const;
    const repeated = { ...request("/a"), ...headerReader(lines) };
    const id = denials.record(denial({ workload: server("x-team"), request: repeated }));
    expect(denials.find(id)?.record.request?.headers).toEqual(lines);
  });
});

describe("a flood of denials", () => {
  test("from unauthenticated callers evicts no record of an authenticated caller", () => {
    const { denials } = new Fixture();
    const ids = Array.from({ length: 8 }, (_, i) =>
      denials.record(denial({ request: request(`/${i}`) })),
    );
    for (let i = 0; i < 20_000; i++)
      denials.record(
        denial({
          caller: { identity: undefined, address: `192.0.${i % 256}.${i >> 8}` },
          request: request(`/${i}`),
        }),
      );
    expect(ids.map((id) => denials.find(id)?.record.times)).toEqual(ids.map(() => 1));
  });

  test("from one authenticated caller is limited to its share and keeps most other records", () => {
    const { denials } = new Fixture();
    const of = (name: string) => ({
      identity: `spiffe://mesh/ns/default/sa/${name}`,
      address: "a",
    });
    const others = Array.from({ length: 40 }, (_, i) =>
      denials.record(denial({ caller: of(`c${i}`) })),
    );
    const flood = Array.from({ length: 5_000 }, (_, i) =>
      denials.record(denial({ caller: of("mad"), request: request(`/${i}`) })),
    );
    expect(flood.filter((id) => denials.find(id) !== undefined)).toHaveLength(16);
    expect(others.filter((id) => denials.find(id) !== undefined).length).toBeGreaterThan(36);
  });

  test("is logged once per decision, at most ten lines a second", () => {
    const fixture = new Fixture();
    for (let i = 0; i < 100; i++) fixture.denials.record(denial());
    expect(fixture.lines).toHaveLength(1);
    expect(fixture.lines[0]).toMatchObject({ cause: "authorization", by: "default/p", path: "/a" });
    for (let i = 0; i < 100; i++) fixture.denials.record(denial({ request: request(`/${i}`) }));
    expect(fixture.lines).toHaveLength(10);
    fixture.nowMs += 1_000;
    fixture.denials.record(denial({ request: request("/last") }));
    expect(fixture.lines[10]).toMatchObject({ path: "/last", refusalsNotLogged: 91 });
  });
});
