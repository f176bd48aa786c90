// Tests the Kubernetes source in cases that a real API server produces only by chance.
// test/e2e/platforms/kubernetes.test.ts uses a real one.
import { expect, test } from "bun:test";
import { createServer } from "node:http";
import type { AddressInfo } from "node:net";
import { SeededRandom } from "#agent/base/clock.ts";
import { SILENT_LOG } from "#agent/base/log.ts";
import { systemClock, systemTimers } from "#agent/os/sys/clock.ts";
import type { Part } from "#registry/sources/source.ts";
import { eventually } from "#test/support/hosts/hosts.ts";
import { kubernetesSource } from "./kubernetes.ts";

const service = (name: string, spec: object = {}, namespace = "shop") => ({
  metadata: { name, namespace, resourceVersion: "7" },
  spec: { ipFamilies: ["IPv4"], ports: [{ name: "web", port: 80 }], ...spec },
});

test("a watch resumes from its bookmark, and an expired watch lists all pages again", async () => {
  const requests: string[] = [];
  const line = (type: string, object: object) => `${JSON.stringify({ type, object })}\n`;
  const page = (items: object[], resourceVersion: string, next = "") =>
    JSON.stringify({ metadata: { resourceVersion, continue: next }, items });
  const responses = [
    page([service("old")], "5"),
    line("ADDED", service("added")) + line("BOOKMARK", { metadata: { resourceVersion: "9" } }),
    line("ERROR", { kind: "Status", metadata: {}, code: 410 }),
    page([service("first")], "20", "more"),
    page([service("second")], "20"),
  ];
  const server = createServer((request, response) => {
    const { pathname, searchParams: query } = new URL(request.url ?? "", "http://api");
    // The cluster lacks the CRDs, and the account has no role for them.
    if (/istio|gateway/.test(pathname))
      return void response.writeHead(pathname.includes("/namespaces/") ? 403 : 404).end();
    if (!pathname.endsWith("services"))
      return void (query.has("watch") || response.end(page([], "1")));
    requests.push(query.get("resourceVersion") ?? `list ${query.get("continue")}`);
    const body = responses.shift();
    if (body !== undefined) response.end(body);
  });
  await new Promise<void>((resolve) => server.listen(0, "127.0.0.1", resolve));
  const address = `http://127.0.0.1:${(server.address() as AddressInfo).port}`;
  const source = kubernetesSource(
    { name: "k8s", address, token: "token", namespaces: ["shop"], cidrs: ["10.0.0.0/8"] },
    { clock: systemClock(), timers: systemTimers(), random: new SeededRandom(1), log: SILENT_LOG },
  );
  const nothing: Part = { services: [], tasks: [], notes: [] };
  const views: string[] = [];
  const stop = new AbortController();
  const changed = (read: (stored: Part) => Part) =>
    void views.push(
      read(nothing)
        .services.map(({ name }) => name)
        .join(),
    );
  const ended = source
    .run({ changed, unavailable: () => undefined, stored: async () => nothing }, stop.signal)
    .catch(String);
  await eventually("the watch after the second list", () => requests.length === 6);
  stop.abort();
  await ended;
  server.closeAllConnections();
  server.close();
  expect(requests).toEqual(["list ", "5", "9", "list ", "list more", "20"]);
  expect(views).toEqual(["old", "added,old", "first,second"]);
});
