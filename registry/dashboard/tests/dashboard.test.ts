// Tests the dashboard's server side over real sockets, without a browser: static files, login, and
// access to the live view.
import { afterAll, beforeAll, beforeEach, describe, expect, test } from "bun:test";
import { request } from "node:https";
import { WebSocket } from "ws";
import type { SeriesPage } from "#agent/api/operator/series.ts";
import type { LiveView, ServiceView } from "#agent/api/session/edges.ts";
import { CONTENT_SECURITY_POLICY } from "#registry/dashboard/csrf.ts";
import { SESSION_IDLE_MS, SESSION_LIFETIME_MS } from "#registry/dashboard/sessions.ts";
import { ReportingMesh, sample } from "#test/support/server/reporting-mesh.ts";

let mesh: ReportingMesh;
let origin: string;
beforeAll(async () => {
  mesh = await ReportingMesh.start();
  origin = mesh.registry.url;
  await mesh.declare("vm1", "web");
  await mesh.declare("vm2", "shop");
  await mesh.join("vm1", "10.0.0.1", "web");
  await mesh.join("vm2", "10.0.0.2", "shop");
});
afterAll(() => mesh.close());

interface HttpResponse {
  readonly status: number;
  readonly fields: { readonly [name: string]: string | string[] | undefined };
  readonly text: string;
}

function send(
  method: string,
  path: string,
  fields: Record<string, string> = {},
  body = "",
): Promise<HttpResponse> {
  const { url, trustBundle } = mesh.registry;
  return new Promise((resolve, reject) => {
    const outgoing = request(
      url + path,
      { method, agent: false, ca: [...trustBundle], headers: fields },
      (incoming) => {
        let text = "";
        incoming.on("data", (chunk: Buffer) => {
          text += chunk.toString();
        });
        incoming.on("end", () =>
          resolve({ status: incoming.statusCode ?? 0, fields: incoming.headers, text }),
        );
        incoming.on("error", reject);
      },
    );
    outgoing.on("error", reject);
    outgoing.end(body);
  });
}

const json = { "content-type": "application/json" };
const logIn = (token: string, fields: Record<string, string> = { origin }) =>
  send("POST", "/dashboard/login", { ...json, ...fields }, JSON.stringify({ token }));

interface LoggedIn {
  readonly cookie: string;
  readonly csrf: string;
}
async function loggedIn(): Promise<LoggedIn> {
  const response = await logIn(mesh.operatorToken);
  expect(response.status).toBe(200);
  const [cookie = ""] = (response.fields["set-cookie"]?.[0] ?? "").split(";");
  return { cookie, csrf: (JSON.parse(response.text) as { csrf: string }).csrf };
}

describe("the dashboard's HTTP server", () => {
  test("serves the embedded page, script and style with a strict Content-Security-Policy", async () => {
    for (const [path, type, part] of [
      ["/dashboard/", "text/html", '<script type="module" src="/dashboard/page.js">'],
      ["/dashboard/page.js", "text/javascript", "WebSocket"],
      ["/dashboard/page.css", "text/css", "prefers-color-scheme"],
      ["/dashboard/icon.svg", "image/svg+xml", "<svg"],
    ] as const) {
      const { status, fields, text } = await send("GET", path);
      expect(status).toBe(200);
      expect(fields["content-type"]).toStartWith(type);
      expect(text).toContain(part);
      expect(fields["content-security-policy"]).toBe(CONTENT_SECURITY_POLICY);
      expect(fields).toMatchObject({
        "x-content-type-options": "nosniff",
        "x-frame-options": "DENY",
        "referrer-policy": "no-referrer",
      });
    }
  });

  test("has a policy that allows no other host and nothing inline, and the page needs neither", async () => {
    expect(CONTENT_SECURITY_POLICY).toStartWith("default-src 'none';");
    expect(CONTENT_SECURITY_POLICY).not.toMatch(/unsafe|https?:|\*|data:|blob:/);
    const { text } = await send("GET", "/dashboard/");
    expect(text).not.toMatch(
      /<style|style=|\son[a-z]+=|<script(?![^>]*\ssrc="\/dashboard\/)|https?:\/\//,
    );
    const script = (await send("GET", "/dashboard/page.js")).text;
    expect(script).not.toMatch(
      /innerHTML|insertAdjacentHTML|document\.write|\beval\(|new Function\(/,
    );
    const hosts = (script.match(/(?:https?|wss?):\/\/[a-z0-9.-]+/g) ?? []).filter(
      (url) => url !== "http://www.w3.org",
    );
    expect(hosts).toEqual([]);
  });

  test("does not resend an unchanged file", async () => {
    const first = await send("GET", "/dashboard/page.js");
    const again = await send("GET", "/dashboard/page.js", {
      "if-none-match": String(first.fields["etag"]),
    });
    expect(again).toMatchObject({ status: 304, text: "" });
  });

  test("redirects / to the dashboard, and sets the policy on errors too", async () => {
    expect((await send("GET", "/")).fields["location"]).toBe("/dashboard/");
    const { status, fields } = await send("GET", "/dashboard/nothing");
    expect(status).toBe(404);
    expect(fields["content-security-policy"]).toBe(CONTENT_SECURITY_POLICY);
  });

  test("reveals nothing about the mesh without a session", async () => {
    for (const path of [
      "/dashboard/session",
      "/dashboard/service?host=web.default.mesh",
      "/dashboard/refusals?from=web&to=shop",
      "/dashboard/series?range=day",
    ]) {
      const { status, text } = await send("GET", path, { cookie: "__Host-ironmesh-session=guess" });
      expect(status).toBe(401);
      expect(text).not.toContain("10.0.0");
    }
  });
});

describe("logging in", () => {
  test("an operator's token gives an HttpOnly, Secure, SameSite=Strict cookie", async () => {
    const response = await logIn(mesh.operatorToken);
    const cookie = response.fields["set-cookie"]?.[0] ?? "";
    expect(cookie).toMatch(/^__Host-ironmesh-session=[A-Za-z0-9_-]{43}; /);
    for (const part of [
      "Path=/",
      "HttpOnly",
      "Secure",
      "SameSite=Strict",
      `Max-Age=${SESSION_LIFETIME_MS / 1000}`,
    ])
      expect(cookie.split("; ")).toContain(part);
    expect(cookie).not.toContain("Domain");
    expect(response.fields["cache-control"]).toBe("no-store");
    expect(response.text).not.toContain(mesh.operatorToken);
    const { status, text } = await send("GET", "/dashboard/session", {
      cookie: cookie.split(";")[0] ?? "",
    });
    expect(status).toBe(200);
    expect(JSON.parse(text)).toMatchObject({ operator: "admin" });
  });

  test("a wrong or empty token is rejected and gives no cookie", async () => {
    for (const token of ["", "wrong", `${mesh.operatorToken}x`, "x".repeat(300)]) {
      const { status, fields } = await logIn(token);
      expect([400, 401]).toContain(status);
      expect(fields["set-cookie"]).toBeUndefined();
    }
  });

  test.each<[string, Record<string, string>]>([
    ["no origin", {}],
    ["another origin", { origin: "https://evil.example" }],
    ["the same host without TLS", { origin: "http://127.0.0.1" }],
    ["an opaque origin", { origin: "null" }],
  ])("a valid token with %s is rejected", async (_what, fields) => {
    const { status, fields: responseFields } = await logIn(mesh.operatorToken, fields);
    expect(status).toBe(403);
    expect(responseFields["set-cookie"]).toBeUndefined();
  });

  test("a Sec-Fetch-Site other than same-origin is rejected, even with the right Origin", async () => {
    expect(
      (await logIn(mesh.operatorToken, { origin, "sec-fetch-site": "same-site" })).status,
    ).toBe(403);
    expect(
      (await logIn(mesh.operatorToken, { origin, "sec-fetch-site": "same-origin" })).status,
    ).toBe(200);
  });

  test("logging out needs the CSRF token and the right Origin, and ends the session", async () => {
    const { cookie, csrf } = await loggedIn();
    expect((await send("POST", "/dashboard/logout", { cookie, origin })).status).toBe(403);
    expect(
      (await send("POST", "/dashboard/logout", { cookie, "x-ironmesh-csrf": csrf })).status,
    ).toBe(403);
    expect(
      (await send("POST", "/dashboard/logout", { cookie, origin, "x-ironmesh-csrf": csrf })).status,
    ).toBe(200);
    expect((await send("GET", "/dashboard/session", { cookie })).status).toBe(401);
  });

  test("an idle session expires", async () => {
    const { cookie } = await loggedIn();
    mesh.pass(SESSION_IDLE_MS - 60_000);
    expect((await send("GET", "/dashboard/session", { cookie })).status).toBe(200);
    mesh.pass(SESSION_IDLE_MS + 1);
    expect((await send("GET", "/dashboard/session", { cookie })).status).toBe(401);
  });

  test("a session cookie gives no access to the operators' API", async () => {
    const { cookie } = await loggedIn();
    expect((await send("GET", "/v1/graph", { cookie, origin })).status).toBe(401);
  });
});

/** A client of the live view's WebSocket. Records the pushed views and the close code. */
class Watcher {
  readonly socket: WebSocket;
  readonly views: LiveView[] = [];
  readonly ended: Promise<number>;
  #wake: () => void = () => undefined;

  /** Sends `first` once the socket is open. */
  constructor(first: object, fields: Record<string, string>) {
    const { url, trustBundle } = mesh.registry;
    this.socket = new WebSocket(`${url.replace("https", "wss")}/dashboard/live`, {
      ca: [...trustBundle],
      headers: fields,
    });
    this.socket.on("message", (data) => {
      this.views.push(JSON.parse(String(data)) as LiveView);
      this.#wake();
    });
    this.socket.on("open", () => this.socket.send(JSON.stringify(first)));
    this.socket.on("error", () => undefined);
    this.ended = new Promise((resolve) => this.socket.on("close", resolve));
  }

  async until(claim: (view: LiveView) => boolean): Promise<LiveView> {
    for (;;) {
      const found = this.views.findLast(claim);
      if (found !== undefined) return found;
      await new Promise<void>((resolve) => {
        this.#wake = resolve;
      });
    }
  }
}

describe("watching", () => {
  let session: LoggedIn;
  beforeEach(async () => {
    session = await loggedIn();
  });
  const watch = (
    change: { cookie?: string; csrf?: string; origin?: string; window?: string } = {},
  ): Watcher => {
    const { cookie, csrf } = { ...session, ...change };
    return new Watcher(
      { csrf, window: Number(change.window ?? 60) },
      { cookie, origin: change.origin ?? origin },
    );
  };

  test("the graph is pushed at first, after traffic reports, and when the window changes", async () => {
    const watcher = watch();
    const first = await watcher.until(() => true);
    expect(first.mesh).toMatchObject({ hosts: 2, connected: 2 });
    expect(first.graph.nodes.map(({ name }) => name)).toEqual(["shop", "web"]);
    await mesh.steady({
      vm1: [
        sample("web", "shop", {
          failed: 60,
          failedResponses: [{ status: 503, flags: "UH", count: 60 }],
        }),
      ],
    });
    const busy = await watcher.until(({ graph }) => graph.edges.length > 0);
    expect(busy.graph.edges[0]).toMatchObject({
      health: "failing",
      mtls: "all",
      problem: "10 % failed, most by 503 UH (no endpoint left)",
    });
    watcher.socket.send(JSON.stringify({ window: 300 }));
    const wide = await watcher.until(({ graph }) => graph.windowSeconds === 300);
    expect(wide.graph.edges).toHaveLength(1);
    watcher.socket.close();
    expect(await watcher.ended).toBe(1005);
  });

  test.each<[string, () => Watcher]>([
    ["without a cookie", () => watch({ cookie: "" })],
    ["with an unknown session cookie", () => watch({ cookie: "__Host-ironmesh-session=guess" })],
    ["from another origin", () => watch({ origin: "https://evil.example" })],
    ["with an empty Origin", () => watch({ origin: "" })],
    ["without a CSRF token", () => watch({ csrf: "" })],
    ["with a wrong CSRF token", () => watch({ csrf: "x".repeat(43) })],
    ["for an invalid time window", () => watch({ window: "5" })],
  ])("is denied %s", async (_what, open) => {
    const watcher = open();
    await watcher.ended;
    expect(watcher.views).toEqual([]);
  });

  test("an idle page gets fewer pushes, and resumes when it becomes active", async () => {
    const { cookie, csrf } = session;
    const resting = new Watcher({ csrf, window: 60, resting: true }, { cookie, origin });
    await resting.until(() => true);
    const busy = watch();
    await busy.until(() => true);
    for (const window of [300, 900]) {
      busy.socket.send(JSON.stringify({ window }));
      await busy.until(({ graph }) => graph.windowSeconds === window);
    }
    expect(resting.views.length).toBeLessThan(busy.views.length);
    resting.socket.send(JSON.stringify({ window: 300 }));
    await resting.until(({ graph }) => graph.windowSeconds === 300);
    for (const { socket } of [resting, busy]) socket.close();
  });

  test("ends with the session", async () => {
    const watcher = watch();
    await watcher.until(() => true);
    const { cookie, csrf } = session;
    await send("POST", "/dashboard/logout", { cookie, origin, "x-ironmesh-csrf": csrf });
    expect(await watcher.ended).toBe(4401);
  });

  test("ends when its operator is revoked", async () => {
    const bearer = { ...json, authorization: `Bearer ${mesh.operatorToken}` };
    const made = await send("POST", "/v1/operators", bearer, '{"name":"guest","roles":["read"]}');
    const response = await logIn((JSON.parse(made.text) as { token: string }).token);
    const [cookie = ""] = (response.fields["set-cookie"]?.[0] ?? "").split(";");
    const { csrf } = JSON.parse(response.text) as { csrf: string };
    const watcher = watch({ cookie, csrf });
    await watcher.until(() => true);
    expect((await send("DELETE", "/v1/operators/guest", bearer)).status).toBe(200);
    expect(await watcher.ended).toBe(4401);
    expect((await send("GET", "/dashboard/session", { cookie })).status).toBe(401);
  });

  test.each(["nonsense", '{"window":1}', '{"window":"60"}', "null"])(
    "ends on an invalid message: %s",
    async (text) => {
      const watcher = watch();
      await watcher.until(() => true);
      watcher.socket.send(text);
      expect(await watcher.ended).toBe(4400);
    },
  );

  test("a dashboard cookie cannot open an agent's session", async () => {
    const { url, trustBundle } = mesh.registry;
    const socket = new WebSocket(`${url.replace("https", "wss")}/v1/session`, {
      ca: [...trustBundle],
      headers: { cookie: session.cookie, origin },
    });
    const error = await new Promise<Error>((resolve) => socket.on("error", resolve));
    expect(error.message).toContain("401");
  });
});

describe("a service", () => {
  test("shows its endpoints, its routes and policies, and their last changes", async () => {
    const rule = (kind: string, group: string, name: string, spec: object) => ({
      apiVersion: `${group}/v1`,
      kind,
      metadata: { name, namespace: "default" },
      spec,
    });
    await mesh.apply([
      rule("VirtualService", "networking.istio.io", "shop", {
        hosts: ["shop"],
        http: [{ route: [{ destination: { host: "shop" } }] }],
      }),
      rule("DestinationRule", "networking.istio.io", "all", { host: "*.default.mesh" }),
      rule("AuthorizationPolicy", "security.istio.io", "only-web", {
        selector: { matchLabels: { app: "shop" } },
        rules: [{ from: [{ source: { principals: ["mesh.test/ns/default/sa/web"] } }] }],
      }),
      rule("AuthorizationPolicy", "security.istio.io", "others", {
        selector: { matchLabels: { app: "web" } },
        rules: [{}],
      }),
    ]);
    const { cookie } = await loggedIn();
    const { text } = await send("GET", "/dashboard/service?host=shop.default.mesh", { cookie });
    const view = JSON.parse(text) as ServiceView;
    expect(view.endpoints).toMatchObject([
      {
        host: "vm2",
        workload: "default/shop",
        version: "v1",
        isConnected: true,
        identity: "spiffe://mesh.test/ns/default/sa/shop",
      },
    ]);
    expect(view.policies.map(({ kind, title }) => `${kind} ${title}`).sort()).toEqual([
      "AuthorizationPolicy default/only-web",
      "DestinationRule default/all",
      "VirtualService default/shop",
      "Workload default/shop",
    ]);
    expect(view.changes.map(({ action, user }) => `${user}: ${action}`)).toContain(
      "admin: apply VirtualService default/shop",
    );
    expect(view.changes.map(({ action }) => action)).not.toContain(
      "apply AuthorizationPolicy default/others",
    );
  });

  test("lists policies of every kind, and its charts tell its changes from the others", async () => {
    const policy = (app: string) => ({
      apiVersion: "security.istio.io/v1",
      kind: "RequestAuthentication",
      metadata: { name: `jwt-${app}` },
      spec: { selector: { matchLabels: { app } } },
    });
    for (const app of ["shop", "web"]) await mesh.apply([policy(app)]);
    const { cookie } = await loggedIn();
    const read = async <T>(path: string): Promise<T> =>
      JSON.parse((await send("GET", `/dashboard/${path}=shop.default.mesh`, { cookie })).text);
    const titles = (await read<ServiceView>("service?host")).policies.map(({ title }) => title);
    expect(titles.filter((title) => title.includes("jwt"))).toEqual(["default/jwt-shop"]);
    const { changes } = await read<SeriesPage>("series?range=day&service");
    expect(changes.slice(0, 2)).toMatchObject([
      { lines: ["apply RequestAuthentication default/jwt-web"], isRelated: false },
      { lines: ["apply RequestAuthentication default/jwt-shop"], isRelated: true },
    ]);
  });

  test("keeps the changes of a policy that was deleted, or that selects another app now", async () => {
    const policy = (name: string, app: string) => ({
      apiVersion: "security.istio.io/v1",
      kind: "RequestAuthentication",
      metadata: { name },
      spec: { selector: { matchLabels: { app } } },
    });
    await mesh.apply([policy("gone", "shop"), policy("moved", "shop"), policy("other", "web")]);
    await mesh.apply([policy("moved", "web")]);
    const path = "/v1/resources/security.istio.io%2Fv1/RequestAuthentication/default";
    for (const name of ["gone", "other"])
      expect((await mesh.request("DELETE", `${path}/${name}?now=1`)).status).toBe(200);
    const { cookie } = await loggedIn();
    const read = async <T>(path: string): Promise<T> =>
      JSON.parse((await send("GET", `/dashboard/${path}=shop.default.mesh`, { cookie })).text);
    const { changes } = await read<ServiceView>("service?host");
    expect(changes.slice(0, 4).map(({ action }) => action)).toEqual([
      "delete RequestAuthentication default/gone",
      "apply RequestAuthentication default/moved",
      "apply RequestAuthentication default/moved",
      "apply RequestAuthentication default/gone",
    ]);
    const marks = (await read<SeriesPage>("series?range=day&service")).changes;
    expect(marks.slice(0, 3).map(({ isRelated }) => isRelated)).toEqual([false, true, true]);
  });

  test("that does not exist gives 404", async () => {
    const { cookie } = await loggedIn();
    expect(
      (await send("GET", "/dashboard/service?host=ghost.default.mesh", { cookie })).status,
    ).toBe(404);
  });
});

test("the time series survive a restart of the server", async () => {
  const since = async (): Promise<number> => {
    const { cookie } = await loggedIn();
    return JSON.parse((await send("GET", "/dashboard/series?range=day", { cookie })).text).sinceMs;
  };
  const before = await since();
  expect(before).toBeGreaterThan(0);
  const { atMs } = (await mesh.request<{ atMs: number }>("GET", "/v1/graph")).body;
  await mesh.registry.close();
  mesh.jump(Date.now() - atMs); // Earlier tests moved the clock, and the new certificate must be valid now.
  await mesh.restart();
  expect(await since()).toBe(before);
});
