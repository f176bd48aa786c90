// Checks that the tests with Istio share.
import { expect } from "bun:test";
import { untilText } from "#test/e2e/support/platforms.ts";
import { WireCapture } from "#test/e2e/support/wire-capture.ts";
import { eventually } from "#test/support/hosts/hosts.ts";
import { ECHO_PORTS, FIRST_APP_PORT, PAYLOAD } from "#test/support/istio/echo-protocols.ts";
import { POD_BRIDGE } from "#test/support/istio/sandbox.ts";
import type { IstioLab } from "./lab.ts";

/**
 * Waits until the replies match: `http` for HTTP/1.1, HTTP/2 and gRPC, and `tcp` for both TCP ports.
 * Requests may fail meanwhile, but none may hang.
 */
export async function untilReplies(
  lab: IstioLab,
  client: string,
  host: string,
  http: RegExp,
  tcp = http,
) {
  const hangs: object[] = [];
  await untilText(
    "all match",
    async () => {
      const replies = await lab.call(client, host);
      if (Object.values(replies).includes("failed: timeout")) hangs.push({ client, host, replies });
      const matches = ECHO_PORTS.every(({ name, protocol }) =>
        (protocol === "TCP" ? tcp : http).test(replies[name] ?? ""),
      );
      return matches ? "all match" : `${client} to ${host}: ${JSON.stringify(replies)}`;
    },
    60_000,
  );
  expect(hangs).toEqual([]);
}

/**
 * Captures the packets between VMs and pods. The returned function checks that only a request to the pod without a
 * proxy was readable. It sends that request last, which shows that the capture works and is complete.
 */
export async function capturePods(lab: IstioLab): Promise<() => Promise<void>> {
  const capture = await WireCapture.start(lab.mesh.hosts, ["-i", POD_BRIDGE, "-U", "tcp"]);
  return async () => {
    const { address } = lab.cluster.pod("plain").sandbox;
    const curl = ["curl", "-d", `${PAYLOAD}${address}\n`, `${address}:${FIRST_APP_PORT}`];
    await lab.mesh.hosts.run("a", curl, { uid: 0 });
    await eventually("the last request is captured", () =>
      capture.packets.includes(PAYLOAD + address),
    );
    const readable = new Set((await capture.stop()).match(new RegExp(`(?<=${PAYLOAD}).*`, "g")));
    expect([...readable]).toEqual([address]);
  };
}

/** The addresses in the ServiceEntry of a VM's service. */
export async function exportedAddresses(lab: IstioLab, service: string): Promise<string[]> {
  const { items } = await lab.cluster.api.request<{
    items: { spec: { hosts: string[]; endpoints?: { address: string }[] } }[];
  }>("GET", "/apis/networking.istio.io/v1/serviceentries");
  const entries = items.filter(({ spec }) => spec.hosts.includes(service));
  const endpoints = entries.flatMap(({ spec }) => spec.endpoints ?? []);
  return [...new Set(endpoints.map(({ address }) => address))].sort();
}

/** The hosts that each client calls. */
export type Load = Readonly<Record<string, readonly string[]>>;

/** Runs `disrupt` under load, and returns the names of the apps' instances that replied. */
export async function expectNoFailure(
  lab: IstioLab,
  load: Load,
  disrupt: () => Promise<unknown>,
  everyMs = 200,
) {
  const clients = await Promise.all(
    Object.entries(load).map(async ([client, hosts]) => ({
      client,
      stop: await lab.startLoad(client, hosts, everyMs),
    })),
  );
  const failures: string[] = [];
  const instances = new Set<string | undefined>();
  await disrupt().catch((cause: unknown) => failures.push(String(cause)));
  await Bun.sleep(1_000);
  let requests = 0;
  for (const { client, stop } of clients)
    for (const [target, counts] of Object.entries(await stop()))
      for (const [outcome, count] of Object.entries(counts)) {
        requests += count;
        if (outcome.startsWith("failed:"))
          failures.push(`${client} to ${target}: ${count} ${outcome}`);
        else instances.add(outcome.split(" ")[0]);
      }
  console.log(`${requests} requests`);
  expect(failures).toEqual([]);
  return instances;
}
