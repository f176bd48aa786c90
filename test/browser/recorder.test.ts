// Tests the flight recorder, denied requests and links to traces, with real agents, Jaeger and
// Chromium.
import { afterAll, beforeAll, expect, setDefaultTimeout, test } from "bun:test";
import { writeFileSync } from "node:fs";
import { readFile } from "node:fs/promises";
import { runOrThrow } from "#cli/demo/lab/shell.ts";
import { Mesh } from "#test/e2e/support/mesh.ts";
import { UID } from "#test/e2e/support/ports.ts";
import { ADDRESS, canRun, eventually } from "#test/support/hosts/hosts.ts";
import { type Browser, CHROMIUM, launchBrowser } from "#test/support/telemetry/browser.ts";

setDefaultTimeout(240_000);
const can = await canRun("the flight recorder");
const PAGE = `https://${ADDRESS.c}:15010/dashboard/`;
const TRACE = "0af7651916cd43dd8448eb211c80319c";
const BUILD_MAX_MS = 1_800_000;

const TRACING = `
apiVersion: networking.istio.io/v1
kind: ServiceEntry
metadata: { name: jaeger }
spec:
  hosts: [jaeger.test]
  resolution: STATIC
  ports: [{ number: 4317, name: grpc, protocol: GRPC }]
  endpoints: [{ address: ${ADDRESS.c} }]
---
apiVersion: ironmesh.dev/v1
kind: MeshConfig
metadata:
  name: mesh
  namespace: istio-system
  annotations: { ironmesh.dev/trace-url: "http://${ADDRESS.c}:16686/api/traces/{traceId}" }
spec:
  extensionProviders: [{ name: jaeger, opentelemetry: { service: jaeger.test, port: 4317 } }]
---
apiVersion: telemetry.istio.io/v1
kind: Telemetry
metadata: { name: mesh, namespace: istio-system }
spec: { tracing: [{ providers: [{ name: jaeger }], randomSamplingPercentage: 0 }] }
`;
const policyWith = (line: string): string => `
apiVersion: security.istio.io/v1
kind: AuthorizationPolicy
metadata: { name: callers }
spec:
  selector: { matchLabels: { app: backend } }
  rules:
    - from: [{ source: { principals: ["*"] } }]
      to: [{ operation: { paths: [/status/500, /slow/5000] } }]
${line.replace(/^/gm, "    ")}`;

let mesh: Mesh;
let browser: Browser;

beforeAll(async () => {
  if (!can) return;
  const built = await runOrThrow(["bash", "test/peers/collector", "jaeger"], {
    timeoutMs: BUILD_MAX_MS,
  });
  mesh = await Mesh.up({ agentArgs: ["--workers", "2", "--access-log", "off"] });
  const { publicDir: files, directory } = mesh.hosts;
  const jaeger = [files.copy(built.trim(), "jaeger"), "--collector.otlp.grpc.host-port=:4317"];
  mesh.hosts.spawn("c", jaeger, { uid: UID.outside, log: "jaeger" });
  await mesh.apply(`${TRACING}---${policyWith("")}`);
  const executable = `${directory}/chromium.sh`;
  const script = `#!/bin/sh\nexec ip netns exec ${mesh.hosts.namespaceOf("c")} ${CHROMIUM} "$@"\n`;
  writeFileSync(executable, script, { mode: 0o755 });
  const args = ["--ignore-certificate-errors", "--no-proxy-server"];
  browser = await launchBrowser(`${directory}/chromium`, { executable, args });
  browser.page.setDefaultTimeout(60_000);
}, 2 * BUILD_MAX_MS);
afterAll(async () => {
  await browser?.close();
  await mesh?.down();
});

async function logIn(token: string): Promise<void> {
  await browser.page.fill("#token", token.trim());
  await browser.page.click("button[type=submit]");
}
const rowOf = (text: string) => browser.page.locator("tbody tr", { hasText: text }).first();
const textOf = async (text: string): Promise<string> =>
  (await rowOf(text).innerText()).replace(/\s+/g, " ");
const fetched = (path: string): Promise<string> =>
  browser.page.evaluate(`fetch("${path}").then(async (it) => it.status + " " + await it.text())`);

/** Saves screenshots for manual review if IRONMESH_SCREENSHOTS names a directory. */
async function screenshots(name: string): Promise<void> {
  const directory = process.env["IRONMESH_SCREENSHOTS"];
  if (directory === undefined) return;
  const { page } = browser;
  await page.screenshot({ path: `${directory}/${name}.png` });
  await page.emulateMedia({ colorScheme: "dark" });
  await page.setViewportSize({ width: 390, height: 1_000 });
  await page.screenshot({ path: `${directory}/${name}-phone.png` });
  await page.emulateMedia({ colorScheme: "light" });
  await page.setViewportSize({ width: 1_440, height: 860 });
}

let recordingId = "";
let decisionId = "";

test.skipIf(!can)(
  "the dashboard shows the recorded requests of a failing edge, with decisions and traces",
  async () => {
    const { page } = browser;
    const parent = `traceparent: 00-${TRACE}-00f067aa0ba902b7-01`;
    const secrets = ["-H", "authorization: Bearer SECRET", "-d", "SECRET"];
    await mesh.curl("http://web/status/500?token=SECRET", "-H", parent, ...secrets);
    await mesh.curl("http://empty.test/<img/src=x>");
    await mesh.curl("http://slow.test/slow/5000");
    await mesh.hosts.run("a", ["curl", "-s", "http://raw:9000"], { uid: UID.client });
    expect((await mesh.curl("http://web/status/201?SECRET", ...secrets)).code).toBe("403");
    await page.goto(`${PAGE}#/recordings`);
    await logIn(await readFile(`${mesh.stateOf("server")}/operator-token`, "utf8"));
    await rowOf("client.default → empty.test").waitFor();
    await rowOf("client.default → web.default").waitFor();
    await screenshots("recordings");
    await rowOf("empty.test").getByRole("link").click();
    expect(await textOf("/<img/src=x>")).toMatch(/503 UH no endpoint left.* calling host a/);
    await page.goBack();
    await rowOf("→ raw.default").getByRole("link").click();
    expect(await textOf("default/callers")).toMatch(/^TCP connection refused .* called host b/);
    await page.goBack();
    await rowOf("→ web.default").getByRole("link").click();
    expect(await textOf("POST /status/500")).toMatch(/500 from the app.* called host b/);
    expect(await textOf("504 UT")).toMatch(/^GET \/slow\/5000.* the route's timeout/);
    expect(await textOf("default/callers")).toMatch(/POST \/status\/201.* 403 .* not sampled/);
    await screenshots("recording");
    recordingId = page.url().split("id=")[1] ?? "";
    expect(await fetched(`/dashboard/recording?id=${recordingId}`)).not.toContain("SECRET");
    const opened = page.context().waitForEvent("page");
    await rowOf("POST /status/500").getByText("Trace 0af7651").click();
    const jaeger = await opened;
    await eventually("the trace in Jaeger", async () => {
      await jaeger.reload();
      return (await jaeger.content()).includes("/status/500");
    });
    await jaeger.close();
  },
);

test.skipIf(!can)(
  "the rule suggested for a denied request allows only that client, method and path",
  async () => {
    const { page } = browser;
    await page.getByRole("link", { name: "Refused", exact: true }).click();
    expect(await textOf("/status/201")).toMatch(/^default\/client default\/backend:\d+ POST/);
    await page.getByText("2 of 2 hosts answered").waitFor();
    await screenshots("refused");
    await rowOf("/status/201").getByText("How to allow it").click();
    const line = await page.locator(".admit pre").innerText();
    decisionId = page.url().split("id=")[1] ?? "";
    await screenshots("refusal");
    await mesh.apply(policyWith(line));
    const codeOf = async (uid: number, ...args: string[]): Promise<string> => {
      const curl = ["curl", "-s", "-o", "/dev/null", "-w", "%{http_code}", ...args];
      return (await mesh.hosts.run("a", curl, { uid })).stdout;
    };
    expect({
      same: await codeOf(UID.client, "-d", "", "http://web/status/201"),
      method: await codeOf(UID.client, "http://web/status/201"),
      path: await codeOf(UID.client, "-d", "", "http://web/status/202"),
      caller: await codeOf(UID.outside, "-d", "", "http://web/status/201"),
    }).toEqual({ same: "201", method: "403", path: "403", caller: "403" });
    await page.getByText("admitted now").waitFor();
    expect(browser.errors.filter((text) => !text.includes("401"))).toEqual([]);
  },
);

test.skipIf(!can)(
  "recordings outlive the agents, and reading their requests needs the tap role",
  async () => {
    const { page } = browser;
    const paths = [`/dashboard/recording?id=${recordingId}`, "/dashboard/refusals"];
    const refusal = `/dashboard/refusal?id=${decisionId}`;
    const made = await mesh.meshctl(
      "auth",
      "operator",
      "create",
      "rita",
      "--role",
      "read",
      "-o",
      "json",
    );
    await page.getByText("Log out").click();
    await page.waitForSelector("#token");
    for (const path of [...paths, refusal, "/dashboard/recordings"])
      expect(await fetched(path)).toStartWith("401");
    await logIn(JSON.parse(made).token);
    await page.getByText("this needs the role tap:default").waitFor();
    for (const path of paths)
      expect(await fetched(path)).toMatch(/^200 (?!.*\/status\/).*tap:default/);
    expect(await mesh.meshctl("auth", "audit")).not.toMatch(/rita +read/);
    await mesh.meshctl("auth", "operator", "roles", "rita", "tap:default");
    await Promise.all([mesh.kill("a"), mesh.kill("b")]);
    for (const path of [paths[0] ?? "", refusal])
      expect(await fetched(path)).toContain("/status/201");
    expect(await mesh.meshctl("auth", "audit")).toMatch(/rita +read recorded and refused calls/);
  },
);
