// Step 2: pages load, and the wire between hosts carries only TLS 1.3 and encrypted gossip. The
// capture starts before the first agent.

import { GOSSIP_PORT, MESH_PORT } from "#agent/api/schema/constants.ts";
import { SERVER_GOSSIP_PORT } from "#agent/api/session/gossip.ts";
import { ANNOUNCEMENT_PREFIX } from "#agent/api/session/restore.ts";
import { requestOnce } from "#cli/demo/parts/http-client.ts";
import {
  ECHO_PORT,
  gatewayOf,
  hostOf,
  namespaceOf,
  ORDINARY_NAME,
  UID,
} from "#cli/demo/parts/layout.ts";
import { type Flow, isAllTlsRecords, tlsVersionChosen } from "#test/demo/capture.ts";
import {
  assertThat,
  type CheckContext,
  formatOutcomes,
  isOnly,
  measure,
  type Step,
} from "./step.ts";

const PAGES = 50;
/** Sent in a header and as a line to the echo. It must not be readable on the wire. */
const MARKER = "nobody-between-the-hosts-reads-this";
/** Strings that would be visible in plaintext HTTP messages or bookstore responses. */
const READABLE = [MARKER, "HTTP/1.1", "Shakespeare", "Reviewer1", "end-user"];
const TLS13 = 0x0304;

export const wire: Step = {
  number: 2,
  claim: "pages load through the mesh, with TLS 1.3 and no plaintext on the wire",
  async run(context) {
    const { capture, url, log } = context;
    if (capture === undefined) throw new Error("the capture is not running");
    log(`requesting ${PAGES} pages`);
    const target = { host: "127.0.0.1", port: Number(new URL(url).port) };
    for (let i = 0; i < PAGES; i++) {
      const headers = { "end-user": MARKER };
      const reply = await requestOnce(target, {
        path: "/productpage",
        host: "productpage",
        headers,
      });
      const isWhole = reply.status === 200 && !reply.body.includes("Error fetching");
      assertThat(
        isWhole,
        () => `page ${i + 1} returned ${reply.status}: ${reply.body.slice(0, 300)}`,
      );
    }
    const echoed = await measure(context, hostOf("visitor"), UID.visitor, {
      is: "talk",
      host: "echo",
      port: ECHO_PORT,
      text: `${MARKER}\n`,
      isHalfClosed: true,
      timeoutMs: 5_000,
    });
    assertThat(
      isOnly(echoed.outcomes, "closed", 1) && echoed.last.body === `${MARKER}\n`,
      () => `the TCP echo gave ${formatOutcomes(echoed.outcomes)} ${echoed.last.body}`,
    );
    const names = await namesWork(context);
    log("reading the router's packet capture");
    return `${names}; ${describe(await capture.stop())}`;
  },
};

/**
 * The host's own resolver still resolves ordinary names, with resolv.conf untouched, and the agent
 * resolves mesh names.
 */
async function namesWork(context: CheckContext): Promise<string> {
  const { demo, log } = context;
  log("resolving mesh names and external names");
  const web = hostOf("productpage");
  const lookUp = async (name: string): Promise<string> => {
    const command = ["getent", "ahostsv4", name];
    const { stdout } = await demo.lab.run(namespaceOf(web), command, { uid: UID.productpage });
    return stdout.split(/\s/)[0] ?? "";
  };
  const [reviews, site] = [await lookUp("reviews"), await lookUp(ORDINARY_NAME)];
  assertThat(reviews.startsWith("240.240."), () => `reviews is at ${reviews || "no address"}`);
  assertThat(site === gatewayOf(web), () => `${ORDINARY_NAME} is at ${site || "no address"}`);
  return `reviews is ${reviews}, ${ORDINARY_NAME} still ${site}`;
}

const isGossip = ({ from, to }: Flow): boolean =>
  [GOSSIP_PORT, SERVER_GOSSIP_PORT].some(
    (port) => from.endsWith(`:${port}`) || to.endsWith(`:${port}`),
  );

/**
 * Matches one frame: its length, then version 1 of the encrypted gossip packet
 * (agent/membership/keyring.ts).
 */
const isSealed = (payload: Buffer): boolean =>
  payload.length > 5 && payload.readUInt32BE(0) === payload.length - 4 && payload[4] === 1;

/**
 * Matches the gossip port's frames that use no gossip key: a server's signed address, the reply to
 * it, and a revocation transfer. That transfer's request and its encrypted response begin with 4.
 */
function isWithoutGossipKey(payload: Buffer): boolean {
  if (payload.length < 5 || payload.readUInt32BE(0) !== payload.length - 4) return false;
  const text = payload.toString("latin1", 4);
  return (
    payload[4] === 4 || text.startsWith(ANNOUNCEMENT_PREFIX) || /^(received|connected)$/.test(text)
  );
}

function describe(flows: readonly Flow[]): string {
  const talking = flows.filter(({ payload }) => payload.length > 0);
  const serverFlows = talking.filter(({ from }) => from.endsWith(`:${MESH_PORT}`));
  assertThat(serverFlows.length > 0, () => "no connection between agents was seen");
  for (const flow of talking) {
    const read = READABLE.find((text) => flow.payload.includes(text));
    assertThat(read === undefined, () => `"${read}" can be read from ${flow.from} to ${flow.to}`);
    const isFine = isGossip(flow)
      ? isSealed(flow.payload) || isWithoutGossipKey(flow.payload)
      : isAllTlsRecords(flow.payload);
    assertThat(isFine, () => `${flow.from} to ${flow.to} is neither TLS nor encrypted gossip`);
  }
  for (const { from, to, payload } of serverFlows) {
    const version = tlsVersionChosen(payload);
    assertThat(
      version === TLS13,
      () => `${from} to ${to} is TLS ${version?.toString(16) ?? "unknown"}`,
    );
  }
  const bytes = talking.reduce((sum, { payload }) => sum + payload.length, 0);
  return `${PAGES} pages and an echo; ${serverFlows.length} mesh connections, all TLS 1.3; ${Math.round(bytes / 1024)} KB of ${talking.length} streams seen, 0 readable`;
}
