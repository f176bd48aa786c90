// Tests BodyLimit, ErrorPage and the count of retries with curl, Go, Python, Chromium and Node's
// gRPC client. Host a is the gateway, b runs the apps and its agent under Deno, and c has no agent.
import { afterAll, beforeAll, describe, expect, test } from "bun:test";
import { execFileSync } from "node:child_process";
import { writeFileSync } from "node:fs";
import { curlGateway, GATEWAY_WORKLOAD } from "#test/e2e/support/gateway-mesh.ts";
import { Mesh } from "#test/e2e/support/mesh.ts";
import { PEERS, UID } from "#test/e2e/support/ports.ts";
import { gateway, path, policy, rules, to } from "#test/support/gateway/gateway-api-yaml.ts";
import { ADDRESS, canRun, eventually } from "#test/support/hosts/hosts.ts";
import { testServerPem } from "#test/support/security/test-pki.ts";
import { CHROMIUM, launchBrowser } from "#test/support/telemetry/browser.ts";

const can = await canRun("body limits and error pages");
const PROGRAMS = `${import.meta.dirname}/../programs`;
const SITE = [
  GATEWAY_WORKLOAD,
  policy(
    "Workload",
    `hosts: [b], serviceAccount: backend, process: { uid: ${UID.chat} }, services: [{ name: calls, ports: [{ port: 80, targetPort: ${PEERS.grpc}, protocol: GRPC }] }]`,
    "name: peers",
  ),
  gateway(
    "[{ name: http, port: 80, protocol: HTTP }, { name: https, port: 443, protocol: HTTPS, tls: { certificateRefs: [{ name: shop }] } }]",
  ),
  rules(
    `matches: [{ ${path("/old")} }], filters: [{ type: RequestRedirect, requestRedirect: { hostname: new.test } }]`,
    `matches: [{ ${path("/down")} }], backendRefs: [{ name: web, port: 82 }]`,
    `matches: [{ ${path("/peer.Peer")} }], ${to("calls")}`,
    `${to("web")}, retry: { attempts: 3 }`,
  ),
  policy(
    "BodyLimit",
    "maxSize: 1Mi, rules: [{ to: [{ operation: { paths: [/count/backend] } }], maxSize: unlimited }]",
  ),
  policy("BodyLimit", "selector: { matchLabels: { app: backend } }, maxSize: 2Mi", "name: backend"),
  policy("ErrorPage", "pages: [{ body: <title>sorry</title> }, { statuses: [413], body: large }]"),
  policy(
    "ErrorPage",
    "selector: { matchLabels: { app: backend } }, pages: [{ to: [{ operation: { paths: [/down/own] } }], body: own }]",
    "name: backend",
  ),
].join("");

/** http.client reads no response until it has sent the body, which takes 3 s here. */
const PYTHON = `
import http.client, ssl, time
def body():
    for _ in range(32):
        time.sleep(0.1)
        yield bytes(1 << 20)
plain = http.client.HTTPConnection("${ADDRESS.a}")
secure = http.client.HTTPSConnection("${ADDRESS.a}", context=ssl._create_unverified_context())
for connection, headers in (plain, {"content-length": 32 << 20}), (secure, {}):
    connection.request("POST", "/count", body(), headers)
    print(connection.getresponse().status)`;

describe.skipIf(!can)("a gateway with a BodyLimit and an ErrorPage", () => {
  let mesh: Mesh;
  let grpcPeer: string;
  const urls = ["http", "https"].flatMap((scheme) =>
    ["count", "count/backend"].map((target) => `${scheme}://${ADDRESS.a}/${target}`),
  );

  function file(name: string, content: string | Uint8Array): string {
    writeFileSync(`${mesh.hosts.directory}/${name}`, content, { mode: 0o755 });
    return `${mesh.hosts.directory}/${name}`;
  }
  async function run(...command: string[]): Promise<string> {
    const { stdout, stderr } = await mesh.hosts.run("c", command, { uid: UID.outside }, 60_000);
    return stdout + stderr;
  }

  beforeAll(async () => {
    mesh = await Mesh.up({ underDeno: ["b"] });
    await mesh.meshctl("host", "grant", "add", "a", "default/edge");
    grpcPeer = await mesh.hosts.nodeProgram(`${PROGRAMS}/grpc-peer.ts`);
    mesh.hosts.spawn("b", ["node", grpcPeer, "serve", `${PEERS.grpc}`], {
      uid: UID.chat,
      log: "grpc",
    });
    const { certificatePem, keyPem } = await testServerPem(["shop.test"]);
    const files = ["--cert", file("shop.pem", certificatePem), "--key", file("shop.key", keyPem)];
    await mesh.meshctl("resource", "secret", "create", "shop", ...files);
    await mesh.apply(SITE);
    await eventually("the gateway serves", async () =>
      (await curlGateway(mesh, "https://shop.test/", "-k")).endsWith(" 200"),
    );
  }, 180_000);
  afterAll(() => mesh?.hosts.down());

  test("curl gets the 413 of either agent, and uploads nothing if it expects 100 Continue", async () => {
    const curl = ["curl", "-ksS", "-T", file("body", new Uint8Array(32 << 20))];
    for (const url of urls) {
      for (const more of [[], ["-H", "transfer-encoding: chunked"]])
        expect([
          url,
          await run(...curl, "-H", "expect:", ...more, "-w", " %{http_code}", url),
        ]).toEqual([url, "large 413"]);
      expect(
        await run(...curl, "--http1.1", "--expect100-timeout", "30", "-w", " %{size_upload}", url),
      ).toBe("large 0");
    }
    const exact = ["-T", file("exact", new Uint8Array(2 << 20))];
    expect(await curlGateway(mesh, "http://shop.test/count/backend", ...exact)).toBe(
      "2097152\n 200",
    );
  });

  test.each([
    ["a/..%2fb", "400"],
    ["old", "302"],
  ])("curl gets the local reply to an HTTP/2 upload to /%s", async (target, status) => {
    const body = `@${file("body", new Uint8Array(1 << 20))}`;
    const curl = ["curl", "-ksS", "--data-binary", body, "-o", "/dev/null", "-w", "%{http_code}"];
    for (let i = 0; i < 5; i++)
      expect(await run(...curl, `https://${ADDRESS.a}/${target}`)).toBe(status);
  });

  test("Go gets the 413 with HTTP/1.1 and HTTP/2", async () => {
    const program = `${mesh.hosts.directory}/upload`;
    execFileSync("go", ["build", "-o", program, `${PROGRAMS}/upload/main.go`]);
    for (const url of urls)
      expect(await run(program, url)).toBe(
        `HTTP/${url.startsWith("https") ? "2.0" : "1.1"} 413 large\n`.repeat(2),
      );
  });

  test("Python gets the 413 after a slow upload", async () => {
    expect(await run("/usr/bin/python3", "-c", PYTHON)).toBe("413\n413\n");
  });

  test("Chromium shows the page of an app that is down, and gets the 413", async () => {
    const executable = file(
      "chromium.sh",
      `#!/bin/sh\nexec ip netns exec ${mesh.hosts.namespaceOf("c")} ${CHROMIUM} "$@"\n`,
    );
    const args = ["--ignore-certificate-errors"];
    const { page, close } = await launchBrowser(`${mesh.hosts.directory}/chromium`, {
      executable,
      args,
    });
    try {
      for (const url of urls) {
        const response = await page.goto(new URL("/down", url).href);
        expect([response?.status(), await page.title()]).toEqual([503, "sorry"]);
        const upload = `fetch("${url}", { method: "POST", body: new Blob([new Uint8Array(32 << 20)]) })`;
        expect(await page.evaluate<string>(`${upload}.then((response) => response.text())`)).toBe(
          "large",
        );
      }
    } finally {
      await close();
    }
  });

  test.each(["up", "both"])("a gRPC stream (%s) ends with RESOURCE_EXHAUSTED", async (verb) => {
    const job = JSON.stringify({ count: 100, bytes: 100_000 });
    expect(JSON.parse(await run("node", grpcPeer, verb, `${ADDRESS.a}:80`, job))).toMatchObject({
      code: 8,
    });
  });

  test("meshctl explains a 413", async () => {
    const response = await curlGateway(
      mesh,
      "http://shop.test/",
      "-i",
      "-H",
      "content-length: 2000000",
    );
    const { stdout } = await mesh.operate(
      "explain",
      /x-ironmesh-decision: (\S+)/.exec(response)?.[1] ?? "",
    );
    expect(stdout).toContain("1048576 bytes that BodyLimit istio-system/edge");
  });

  test("an app's own 503 and a backend's own page pass the gateway", async () => {
    expect(await curlGateway(mesh, "http://shop.test/status/503")).toBe("status 503\n 503");
    expect(await curlGateway(mesh, "http://shop.test/down/own")).toBe("own 503");
  });

  test("an HTTPRoute resends a GET once after a pooled connection, and retries no reset", async () => {
    // One connection keeps the requests on one thread, whose pool the first one fills.
    const targets = ["count", "resets/1", "resets/2"].map(
      (target) => `http://${ADDRESS.a}/${target}`,
    );
    expect(await run("curl", "-sS", ...targets)).toBe("0\n2 requests\n<title>sorry</title>");
  });

  test("a ListenerPolicy admits large headers at both agents, and closes an idle connection", async () => {
    const fields = "maxRequestHeadersSize: 96Ki, idleTimeout: 1s";
    // The backend's own page shows that both agents have read the request.
    const curl = [
      "curl",
      "-sS",
      "-H",
      `x-large: ${"a".repeat(80_000)}`,
      "-w",
      " %{http_code}",
      `http://${ADDRESS.a}/down/own`,
    ];
    expect(await run(...curl)).toEndWith(" 431");
    await mesh.apply(policy("ListenerPolicy", fields, "name: all, namespace: istio-system"));
    await eventually("the request passes", async () => (await run(...curl)) === "own 503");
    const idle = `import socket; print(socket.create_connection(("${ADDRESS.a}", 80), 30).recv(1))`;
    expect(await run("/usr/bin/python3", "-c", idle)).toBe("b''\n");
  }, 90_000);
});
