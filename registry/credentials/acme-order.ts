// One certificate ordered by ACME (RFC 8555), with the HTTP-01 challenge. The package speaks the protocol; whoever calls says where answers lie.
import { Agent } from "node:https";
import { rootCertificates } from "node:tls";
import type { Authorization } from "acme-client";
import { CHALLENGE_TOKEN } from "../../agent/base/net/acme-challenge.ts";

/** Where certificates are ordered, and as whom. */
export interface AcmeServer {
  /** URL of its directory. */
  readonly directory: string;
  /** PEM roots of its own TLS; absent: those that browsers know. */
  readonly roots?: string | undefined;
}
export interface AcmeAccount {
  readonly keyPem: string;
  /** Absent: it is made with the first order. */
  readonly url?: string | undefined;
  readonly email?: string | undefined;
}
export interface Challenge {
  readonly token: string;
  /** The response of http://HOST/.well-known/acme-challenge/TOKEN. */
  readonly keyAuthorization: string;
}
export interface OrderDeps {
  /** Resolves when every host at the edge answers them. */
  publish(challenges: readonly Challenge[]): Promise<void>;
}
export interface Ordered {
  /** PEM. */
  readonly certificate: string;
  readonly key: string;
  readonly accountUrl: string;
}

/** The authority refused or did not answer. The message is its own. */
export class AcmeFailure extends Error {
  /** As it said; absent: it did not. */
  readonly retryAfterMs: number | undefined;

  constructor(message: string, retryAfterMs?: number) {
    super(message);
    this.retryAfterMs = retryAfterMs;
  }
}

const REQUEST_TIMEOUT_MS = 30_000;
/** No request begins later in an order: a claim (certificate-orders.ts) must outlast it. */
const REQUESTS_FOR_MS = 300_000;
/** How often the authority is asked how far it is: for a minute in all. */
const POLLS = { backoffAttempts: 10, backoffMin: 1_000, backoffMax: 10_000 } as const;
const RESPONSE_BYTES_MAX = 1_048_576;
const RETRY_AFTER_MAX_MS = 7 * 86_400_000;

export async function makeAccountKey(): Promise<string> {
  const { acme } = await import("./acme-package.ts");
  return String(await acme.crypto.createPrivateEcdsaKey());
}

/** Undefined: it has none. */
export async function termsOf(server: AcmeServer): Promise<string | undefined> {
  return withServer(server, async ({ Client }) => {
    const client = new Client({
      directoryUrl: server.directory,
      accountKey: await makeAccountKey(),
    });
    return (await client.getTermsOfServiceUrl()) ?? undefined;
  });
}

/** The terms of service are agreed to. Rejects with AcmeFailure. */
export async function orderCertificate(
  hosts: readonly string[],
  server: AcmeServer,
  account: AcmeAccount,
  { publish }: OrderDeps,
): Promise<Ordered> {
  return withServer(server, async ({ Client, crypto }) => {
    const client = new Client({
      directoryUrl: server.directory,
      accountKey: account.keyPem,
      ...POLLS,
      ...(account.url === undefined ? {} : { accountUrl: account.url }),
    });
    if (account.url === undefined)
      await client.createAccount({
        termsOfServiceAgreed: true,
        ...(account.email === undefined ? {} : { contact: [`mailto:${account.email}`] }),
      });
    const identifiers = hosts.map((value) => ({ type: "dns", value }));
    const order = await client.createOrder({ identifiers });
    if (order.authorizations.length > hosts.length)
      throw new AcmeFailure("the authority asks for proofs of hosts that were not ordered");
    const open = (await client.getAuthorizations(order)).filter(({ status }) => status !== "valid");
    const challenges = open.map(httpChallenge);
    const responses = challenges.map(async (one) => ({
      token: one.token,
      keyAuthorization: await client.getChallengeKeyAuthorization(one),
    }));
    await publish(await Promise.all(responses));
    const proofs = challenges.map(async (challenge) => {
      await client.completeChallenge(challenge);
      await client.waitForValidStatus(challenge);
    });
    for (const proof of await Promise.allSettled(proofs))
      if (proof.status === "rejected") throw proof.reason;
    const [key, csr] = await crypto.createCsr(
      { altNames: [...hosts] },
      await crypto.createPrivateEcdsaKey(),
    );
    const certificate = await client.getCertificate(await client.finalizeOrder(order, csr));
    return { certificate, key: String(key), accountUrl: client.getAccountUrl() };
  });
}

function httpChallenge({ identifier, challenges }: Authorization) {
  const found = challenges.find(({ type }) => type === "http-01");
  if (found === undefined)
    throw new AcmeFailure(`the authority offers no HTTP-01 challenge for ${identifier.value}`);
  // It becomes the name of a file on the hosts at the edge.
  if (!CHALLENGE_TOKEN.test(found.token))
    throw new AcmeFailure("the authority gave a token that is not base64url (RFC 8555 8.3)");
  return found;
}

type Package = typeof import("./acme-package.ts")["acme"];

/** One at a time: the package has one set of options for all clients. */
let serial: Promise<unknown> = Promise.resolve();

function withServer<T>({ roots }: AcmeServer, use: (acme: Package) => Promise<T>): Promise<T> {
  const done = serial.then(async () => {
    const { acme } = await import("./acme-package.ts");
    const { defaults, interceptors } = acme.axios;
    // The package's own retries lose the reason if the authority did not answer. The order is tried again later.
    interceptors.request.clear();
    interceptors.response.clear();
    let retryAfter: string | undefined;
    interceptors.response.use((response) => {
      retryAfter = response.headers["retry-after"] ?? undefined;
      return response;
    });
    const untilMs = Date.now() + REQUESTS_FOR_MS;
    interceptors.request.use((config) => {
      if (config.url?.startsWith("https://") !== true)
        throw new AcmeFailure(`the authority names a URL without TLS: ${config.url}`);
      if (Date.now() > untilMs) throw new AcmeFailure("the authority was not ready in 5 minutes");
      return config;
    });
    defaults.timeout = REQUEST_TIMEOUT_MS;
    defaults.maxContentLength = RESPONSE_BYTES_MAX;
    defaults.maxRedirects = 0;
    defaults.httpsAgent = new Agent({ ca: [...rootCertificates, ...(roots ? [roots] : [])] });
    try {
      return await use(acme);
    } catch (error) {
      if (error instanceof AcmeFailure || error instanceof TypeError) throw error;
      const text = error instanceof Error ? error.message : "no reason given";
      throw new AcmeFailure(text, waitOf(retryAfter));
    }
  });
  serial = done.catch(() => undefined); // its caller is told
  return done;
}

/** RFC 9110 10.2.3: seconds or a date. */
function waitOf(text: string | undefined): number | undefined {
  if (text === undefined) return undefined;
  const ms = /^\d+$/.test(text) ? Number(text) * 1_000 : Date.parse(text) - Date.now();
  return ms > 0 ? Math.min(ms, RETRY_AFTER_MAX_MS) : undefined;
}
