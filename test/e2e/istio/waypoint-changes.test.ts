// A Service loses and gains its waypoint, and only one side knows it yet. The real waypoint then accepts a
// tunnel and waits for the client's first byte, while this client waits for its server's greeting.
import { afterAll, beforeAll, expect, setDefaultTimeout, test } from "bun:test";
import { run } from "#cli/demo/lab/shell.ts";
import { describeOnPlatforms, untilText } from "#test/e2e/support/platforms.ts";
import { eventually } from "#test/support/hosts/hosts.ts";
import { untilReplies } from "./expectations.ts";
import { IstioLab, inShop } from "./lab.ts";

setDefaultTimeout(300_000);
const suite = await describeOnPlatforms("changes of a waypoint");
const REVIEWS = inShop("reviews");
const READ_GREETING = `import socket; print(socket.create_connection(("${REVIEWS}", 9010), 45).recv(99).decode())`;

suite("a client that waits for its server", () => {
  let lab: IstioLab;
  const useWaypoint = (name: string | null) =>
    lab.cluster.api.request(
      "PATCH",
      "/api/v1/namespaces/shop/services/reviews",
      { metadata: { labels: { "istio.io/use-waypoint": name } } },
      "application/merge-patch+json",
    );
  const openedTunnels = () =>
    lab.mesh.metric("a", "istio_tcp_connections_opened_total", "/sa/waypoint");

  /** Opens a tunnel to the waypoint, and returns what the client has read after `propagate`. */
  async function greetingAfter(propagate: () => unknown): Promise<string> {
    const before = await openedTunnels();
    const command = [...lab.enter("vm"), "/usr/bin/python3", "-c", READ_GREETING];
    const reading = run(command, { timeoutMs: 60_000 });
    await eventually("the waypoint accepts a tunnel", async () => (await openedTunnels()) > before);
    expect(await Promise.race([reading, Bun.sleep(500)])).toBeUndefined();
    propagate();
    const { stdout, stderr } = await reading;
    return stdout + stderr;
  }

  beforeAll(async () => {
    lab = await IstioLab.up();
    await lab.connect();
    await untilReplies(lab, "vm", REVIEWS, /^reviews-/);
  });
  afterAll(() => lab?.down());

  test("is served once its agent learns that the waypoint is gone", async () => {
    await lab.mesh.kill("server");
    await useWaypoint(null);
    await untilText("failed", async () => (await lab.call("vm", REVIEWS))["tcp"] ?? "");
    expect(await greetingAfter(() => lab.mesh.startServer())).toStartWith("reviews-");
  });

  test("is served once a new waypoint learns of the Service", async () => {
    const { istiod } = lab.cluster;
    istiod.signal("SIGSTOP");
    await useWaypoint("waypoint");
    const { address } = lab.cluster.pod("waypoint").sandbox;
    const row = new RegExp(`reviews.* ${address}:`);
    await eventually("the agent has the change", async () =>
      row.test(await lab.mesh.endpointsAt("a")),
    );
    expect(await greetingAfter(() => istiod.signal("SIGCONT"))).toStartWith("reviews-");
  });
});
