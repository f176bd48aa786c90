// Step 8: certificates with a lifetime of 15 s, including the config server's, rotate three times
// under load. The first ones have long expired by then, so any remaining dependency on one would
// fail.
import { connect } from "node:tls";
import { adminSocketOf } from "#cli/demo/lab/agents.ts";
import { HOSTS, namespaceOf, UID } from "#cli/demo/parts/layout.ts";
import { agentCertificates } from "#test/demo/agent-queries.ts";
import { until } from "#test/demo/until.ts";
import { assertThat, type CheckContext, type Step } from "./step.ts";
import { underLoad } from "./under-load.ts";
import { untilConnected } from "./without-server.ts";

const LIFETIME_S = 15;
const ROTATIONS = 3;
/** Three times 60% of a lifetime, plus a margin for a slow machine. */
const WITHIN_MS = 60_000;
const SETTLES_WITHIN_MS = 20_000;

export const rotation: Step = {
  number: 8,
  claim: `certificates of ${LIFETIME_S} s rotate ${ROTATIONS} times under load, including the server's`,
  async run(context) {
    await restartServer(context, ["--certificate-lifetime", `${LIFETIME_S}s`]);
    const figures = await underLoad(context, () => rotate(context));
    await restartServer(context, []);
    const lives = (await certificates()).map((one) => one.notAfterMs - one.issuedAtMs);
    assertThat(
      Math.min(...lives) > 3_600_000,
      () => "a short-lived test certificate is still in use",
    );
    return figures;
  },
};

/**
 * Restarts the server with these options, and returns once every host has renewed its certificates.
 */
async function restartServer(
  { demo, log }: CheckContext,
  options: readonly string[],
): Promise<void> {
  log(`restarting the server${options.length === 0 ? "" : ` with ${options.join(" ")}`}`);
  await demo.server.stop("SIGTERM");
  demo.serverOptions = options;
  await demo.server.start();
  await untilConnected(true);
  await Promise.all(
    HOSTS.map(async (host) => {
      const command = demo.lab.meshctl(host, "host", "renew", "--admin", adminSocketOf(host));
      const { code, stderr } = await demo.lab.run(namespaceOf(host), command, { uid: UID.agent });
      assertThat(code === 0, () => `meshctl host renew on ${host.name}: ${stderr}`);
    }),
  );
}

interface Seen {
  readonly key: string;
  readonly issuedAtMs: number;
  readonly notAfterMs: number;
}

/** All certificates that the agents have now. `key` is the host and identity. */
async function certificates(): Promise<readonly Seen[]> {
  const all = await Promise.all(HOSTS.map(agentCertificates));
  return all.flatMap((ofHost, i) =>
    ofHost.map(({ identity, issuedAtMs, notAfterMs }) => {
      return { key: `${HOSTS[i]?.name} ${identity}`, issuedAtMs, notAfterMs };
    }),
  );
}

async function rotate({ demo, log }: CheckContext): Promise<string> {
  const seen = new Map<string, Set<number | string>>();
  const note = (key: string, value: number | string): void => {
    seen.set(key, (seen.get(key) ?? new Set()).add(value));
  };
  const startedMs = performance.now();
  const fewest = (): number => Math.min(...[...seen.values()].map((one) => one.size)) - 1;
  await until(
    `${ROTATIONS} rotations of each certificate`,
    WITHIN_MS,
    async () => {
      for (const { key, issuedAtMs, notAfterMs } of await certificates()) {
        note(key, issuedAtMs);
        assertThat(
          notAfterMs - issuedAtMs <= LIFETIME_S * 1_000,
          () => `${key} has a longer lifetime than configured`,
        );
        assertThat(notAfterMs > Date.now(), () => `${key} expired before it was replaced`);
      }
      note("the config server", await serverSerial(demo.serverPort));
      log(`${fewest()} of ${ROTATIONS} rotations`);
      await new Promise((resolve) => setTimeout(resolve, 250));
      return fewest() >= ROTATIONS;
    },
    () => `${fewest()} rotations`,
  );
  const seconds = ((performance.now() - startedMs) / 1_000).toFixed(1);
  return `${seen.size} certificates replaced ${ROTATIONS} times or more in ${seconds} s`;
}

/**
 * The serial number of the certificate that the config server presents to a new connection. Nothing
 * is sent.
 */
function serverSerial(port: number): Promise<string> {
  return new Promise((resolve, reject) => {
    const socket = connect({ port, host: "127.0.0.1", rejectUnauthorized: false }, () => {
      const { serialNumber } = socket.getPeerCertificate();
      socket.destroy();
      resolve(serialNumber);
    });
    socket.setTimeout(SETTLES_WITHIN_MS, () =>
      socket.destroy(new Error("TLS handshake timed out")),
    );
    socket.on("error", reject);
  });
}
