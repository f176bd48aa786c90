// Tests containers that send from the number of a declared UDP port (agent/redirect/guard/rules/udp-masquerade.ts).
import { describe, expect, onTestFinished, test } from "bun:test";
import { applyGuarded } from "#agent/redirect/guard/apply.ts";
import { CONTAINER, canRun, HOST, Lab, PEER } from "./support/lab.ts";
import { APP_PORT, BACKENDS, type Backend, planned } from "./support/redirect-plan.ts";

const [PUBLISHED_PORT, OTHER_PORT, SERVER_PORT] = [APP_PORT + 1, APP_PORT + 2, 7_100];
const workloads = [
  {
    name: "default/app",
    outboundPort: 14_481,
    owner: undefined,
    appPorts: [],
    udpPorts: [APP_PORT, PUBLISHED_PORT],
    publishedPorts: [PUBLISHED_PORT],
  },
];

/** Returns a function by which the container asks a server of the peer what that sees. */
async function start(backend: Backend, nat?: "nft" | "iptables-legacy") {
  const lab = await Lab.up();
  onTestFinished(() => lab.down());
  await lab.connectContainer();
  if (nat !== undefined) await lab.masquerade("add", CONTAINER.ip, nat);
  const plan = planned(backend, { workloads, hasBridges: true });
  expect(await applyGuarded(plan, undefined, lab.guard, lab.runner)).toMatchObject({ ok: true });
  const [container, peer] = await Promise.all([lab.actor("container", 0), lab.actor("peer", 0)]);
  await peer.send({ act: "echoDatagrams", port: SERVER_PORT });
  for (const port of [APP_PORT, PUBLISHED_PORT, OTHER_PORT])
    await container.send({ act: "echoDatagrams", port });
  return (text: "who" | "port", from: number) =>
    container.send<string>({
      act: "datagram",
      address: PEER.ip,
      port: SERVER_PORT,
      text,
      by: `udp ${from}`,
    });
}

describe.skipIf(!canRun("masqueraded datagrams"))("a container's datagram", () => {
  test.each([
    [BACKENDS[0], "iptables-legacy"],
    [BACKENDS[2], "nft"],
  ] as const)("gets another port only instead of a declared one (%#)", async (backend, nat) => {
    const ask = await start(backend, nat);
    expect(await ask("port", OTHER_PORT)).toBe(`${OTHER_PORT}`);
    expect(await ask("port", PUBLISHED_PORT)).toBe(`${PUBLISHED_PORT}`);
    expect(await ask("port", APP_PORT)).toMatch(new RegExp(`^(?!${APP_PORT}$)\\d+$`));
    expect(await ask("who", APP_PORT)).toBe(`::ffff:${HOST.ip}`);
  });

  test("never leaves from a declared port, even as the host's first", async () => {
    const ask = await start(BACKENDS[2], "nft");
    expect(await ask("port", APP_PORT)).toBe("silence");
    expect(await ask("port", APP_PORT)).toMatch(new RegExp(`^(?!${APP_PORT}$)\\d+$`));
  });

  test("keeps its source if the host does not masquerade", async () => {
    const ask = await start(BACKENDS[2]);
    expect(await ask("who", OTHER_PORT)).toBe(`::ffff:${CONTAINER.ip}`);
    expect(await ask("who", APP_PORT)).toBe(`::ffff:${CONTAINER.ip}`);
    expect(await ask("port", APP_PORT)).toBe(`${APP_PORT}`);
  });
});
