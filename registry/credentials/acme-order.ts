// Orders one certificate by ACME (RFC 8555) with the HTTP-01 challenge. The acme-client package
// implements the protocol; the caller publishes the challenge responses.
import type { Authorization } from "acme-client";
import { retryAfterMs } from "#agent/base/backoff.ts";
import { messageOf } from "#agent/base/errors.ts";
import { Serial } from "#agent/base/serial.ts";
import { CHALLENGE_TOKEN } from "#agent/contracts/certificates/acme-challenge.ts";
import { readHostCas } from "#agent/io/external/host-cas.ts";
import { httpRequest, targetOf } from "#agent/io/http-client.ts";

/** The ACME server to order from. */
export interface AcmeServer {
  /** URL of its directory. */
  readonly directory: string;
  /** PEM roots for verifying its TLS certificate, besides the host's CAs. */
  readonly roots?: string | undefined;
}
export interface AcmeAccount {
  readonly keyPem: string;
  readonly email?: string | undefined;
}
export interface Challenge {
  readonly token: string;
  /** The response of http://HOST/.well-known/acme-challenge/TOKEN. */
  readonly keyAuthorization: string;
}
export interface OrderDeps {
  /** Resolves when every gateway host serves the challenge responses. */
  publish(challenges: readonly Challenge[]): Promise<void>;
}
export interface Ordered {
  /** PEM. */
  readonly certificate: string;
  readonly key: string;
}

/** The ACME server rejected a request or did not respond. The message comes from the server. */
export class AcmeFailure extends Error {
  /** The server's Retry-After, if it sent one. */
  readonly retryAfterMs: number | undefined;

  constructor(message: string, retryAfterMs?: number) {
    super(message);
    this.retryAfterMs = retryAfterMs;
  }
}

const LIMITS = { timeoutMs: 30_000, bytesMax: 1_048_576 };
/**
 * No request starts later than this into an order, because the claim (certificate-orders.ts) must
 * outlast the order.
 */
const REQUESTS_FOR_MS = 300_000;
/** Backoff for polling the ACME server's status: about a minute in total. */
const POLLS = { backoffAttempts: 10, backoffMin: 1_000, backoffMax: 10_000 } as const;
const RETRY_AFTER_MAX_MS = 7 * 86_400_000;

export async function makeAccountKey(): Promise<string> {
  const { acme } = await import("./acme-package.ts");
  return String(await acme.crypto.createPrivateEcdsaKey());
}

/** The URL of the server's terms of service. Undefined: it has none. */
export async function termsOf(server: AcmeServer): Promise<string | undefined> {
  return withServer(server, async ({ Client }) => {
    const client = new Client({
      directoryUrl: server.directory,
      accountKey: await makeAccountKey(),
    });
    return (await client.getTermsOfServiceUrl()) ?? undefined;
  });
}

/** Orders a certificate for `hosts`, agreeing to the terms of service. Rejects with AcmeFailure. */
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
    });
    // This finds the key's account, or registers it (RFC 8555 7.3.1). With a stored account URL, a CA
    // that has lost its data would reject every order with accountDoesNotExist.
    // The public client.createAccount() would then send an update, which Pebble rejects as empty.
    const { api } = client as unknown as { api: { createAccount(data: object): Promise<unknown> } };
    await api.createAccount({
      termsOfServiceAgreed: true,
      ...(account.email === undefined ? {} : { contact: [`mailto:${account.email}`] }),
    });
    const identifiers = hosts.map((value) => ({ type: "dns", value }));
    const order = await client.createOrder({ identifiers });
    if (order.authorizations.length > hosts.length)
      throw new AcmeFailure(
        "the ACME server requires authorizations for hosts that were not ordered",
      );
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
    return { certificate, key: String(key) };
  });
}

function httpChallenge({ identifier, challenges }: Authorization) {
  const found = challenges.find(({ type }) => type === "http-01");
  if (found === undefined)
    throw new AcmeFailure(`the ACME server offers no HTTP-01 challenge for ${identifier.value}`);
  // The token becomes a file name on the gateway hosts.
  if (!CHALLENGE_TOKEN.test(found.token))
    throw new AcmeFailure("the ACME server sent a token that is not base64url (RFC 8555 8.3)");
  return found;
}

type Package = typeof import("./acme-package.ts")["acme"];

/** Serializes orders, because the package shares one set of options among all clients. */
const serial = new Serial();

function withServer<T>({ roots }: AcmeServer, use: (acme: Package) => Promise<T>): Promise<T> {
  return serial.run(async () => {
    const { acme } = await import("./acme-package.ts");
    const { defaults, interceptors } = acme.axios;
    // Disable the package's retries, which lose the reason when the server does not respond. The
    // whole order is retried later.
    interceptors.request.clear();
    interceptors.response.clear();
    let retryAfter: string | undefined;
    const untilMs = Date.now() + REQUESTS_FOR_MS;
    const tls = roots ? { ca: [await readHostCas(), roots] } : {};
    // The package's own transport has other rules for proxies and CAs.
    defaults.adapter = async (config) => {
      if (config.url?.startsWith("https://") !== true)
        throw new AcmeFailure(`the ACME server sent a URL without TLS: ${config.url}`);
      if (Date.now() > untilMs) throw new AcmeFailure("the ACME order timed out after 5 minutes");
      const request = {
        ...targetOf(new URL(config.url), tls),
        method: config.method?.toUpperCase(),
        headers: config.headers.toJSON(true) as Record<string, string>,
        body: config.data as string | undefined,
      };
      const { status, headers, body } = await httpRequest(request, LIMITS);
      retryAfter = headers["retry-after"];
      return {
        status,
        statusText: "",
        headers: headers as Record<string, string>,
        data: String(body),
        config,
      };
    };
    try {
      return await use(acme);
    } catch (error) {
      if (error instanceof AcmeFailure || error instanceof TypeError) throw error;
      const text = messageOf(error);
      const waitMs = Math.min(retryAfterMs(retryAfter, Date.now()), RETRY_AFTER_MAX_MS);
      throw new AcmeFailure(text, waitMs || undefined);
    }
  });
}
