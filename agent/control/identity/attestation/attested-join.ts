// Implements `meshctl join --server`, which needs no token (agent/api/session/attestation.ts). It
// verifies the server as a join with a token does, and tries each method for which the mesh has a rule.

import { createPublicKey, generateKeyPairSync } from "node:crypto";
import { hostname } from "node:os";
import { join } from "node:path";
import type {
  ChallengeRequest,
  Evidence,
  EvidenceRequest,
  TicketRequest,
} from "#agent/api/messages/attestation.ts";
import { hostIdentity } from "#agent/api/schema/spiffe.ts";
import {
  type AttestationOptions,
  bindingOf,
  CHALLENGE_PATH,
  type ChallengeResponse,
  EVIDENCE_PATH,
  type EvidenceResponse,
  JOIN_METHODS,
  type JoinMethod,
  TICKET_PATH,
} from "#agent/api/session/attestation.ts";
import { matchesPattern } from "#agent/api/session/join-token.ts";
import { messageOf } from "#agent/base/errors.ts";
import { err, ok, type Result } from "#agent/base/result.ts";
import { postJson } from "#agent/control/client/server-client.ts";
import { serverTls } from "#agent/control/client/server-tls.ts";
import { namesFor } from "#agent/control/identity/group-names.ts";
import { JOIN_KEY_FILE } from "#agent/control/identity/identity-files.ts";
import {
  type Anchor,
  type JoinDeps,
  type JoinRefusal,
  joinByAny,
  type NameChoice,
  refusalOf,
  storeJoin,
  trustServer,
  tryWriting,
} from "#agent/control/identity/join.ts";
import type { HostState } from "#agent/control/state/host-state.ts";
import { removeDurably, writeDurably } from "#agent/io/atomic-file.ts";
import { readStateFile } from "#agent/io/read-state-file.ts";
import { sha256Hex } from "#agent/io/sha256.ts";
import { sha256OfAnchor } from "#agent/io/trust-anchor.ts";
import { writePem } from "#agent/pki/pem.ts";
import { openSigningKey, signText } from "#agent/pki/signature.ts";
import { createCsr } from "#agent/pki/x509.ts";
import { awsCall, awsToken, type Environment, googleToken } from "./cloud-evidence.ts";
import {
  commandToken,
  fileToken,
  sshSignature,
  tpmActivation,
  x509Signature,
} from "./local-evidence.ts";

/** The new key until the join is stored. After a lost response, it proves that join. */
const NEXT_KEY_FILE = "join-key-next.pem";
/** After these, another method may still succeed. */
const OF_ONE_METHOD = ["no_rule", "invalid_evidence"];

interface AttestedJoin extends NameChoice {
  readonly options: AttestationOptions;
  readonly stateDir: string;
  readonly keyPem: string;
  /** The new key, and that of the previous join. */
  readonly signingKeys: readonly CryptoKey[];
  readonly deps: JoinDeps & { readonly env: Environment };
}

/** `previousDir` has the state of this machine's last join. Default: `stateDir`. */
export async function joinByAttestation(
  options: AttestationOptions,
  stateDir: string,
  deps: AttestedJoin["deps"],
  { previousDir = stateDir, ...choice }: NameChoice & { readonly previousDir?: string } = {},
): Promise<Result<HostState, JoinRefusal>> {
  const written = await tryWriting(stateDir, false);
  if (!written.ok) return written;
  const path = join(stateDir, NEXT_KEY_FILE);
  if ((await readKey(path)) === undefined) {
    const { privateKey } = generateKeyPairSync("ec", { namedCurve: "P-256" });
    const der = privateKey.export({ type: "pkcs8", format: "der" });
    await writeDurably(path, writePem(der, "PRIVATE KEY"));
  }
  const keys = await Promise.all([path, join(previousDir, JOIN_KEY_FILE)].map(readKey));
  const signingKeys = keys.filter((key) => key !== undefined);
  const attempt = { ...choice, options, stateDir, keyPem: readStateFile(path), signingKeys, deps };
  const joined = await joinByAny(options.servers, (server) => joinAt(server, attempt), deps, false);
  if (joined.ok) await removeDurably(path);
  return joined;
}

async function readKey(path: string): Promise<CryptoKey | undefined> {
  try {
    return await openSigningKey(readStateFile(path));
  } catch {
    return undefined; // The server says so if it needs a key that is missing or corrupt.
  }
}

/** Carries a refusal out of the evidence's own steps. */
class Refused extends Error {
  readonly refusal: JoinRefusal;
  readonly serverCode: string | undefined;

  constructor(refusal: JoinRefusal, serverCode?: string) {
    super(refusal.message);
    this.refusal = refusal;
    this.serverCode = serverCode;
  }
}

/** Throws Refused. The server is authenticated, so the response's shape is trusted. */
type Post = <T>(
  path: string,
  body: ChallengeRequest | EvidenceRequest | TicketRequest,
) => Promise<T>;

function posterOf(server: string, { trustDomain, root }: Anchor): Post {
  const tls = serverTls({ trustDomain, roots: [root] }, undefined);
  return async <T>(path: string, body: object) => {
    const result = await postJson(new URL(path, server), body, tls);
    if (result.ok) return result.value as T;
    const failure = result.error;
    if (failure.is !== "refused") throw new Refused(refusalOf(failure));
    // 0.1.0 takes every unknown path for an operator's. Another server may succeed in both cases.
    const isOlder = failure.status === 401 || failure.status === 404;
    const message = isOlder ? "its release has no join rules" : failure.message;
    if (isOlder || failure.code === "provider_failed")
      throw new Refused({ code: "unreachable", message, hint: "" });
    throw new Refused(refusalOf({ hint: "join again", ...failure }), failure.code);
  };
}

async function joinAt(server: string, attempt: AttestedJoin) {
  const anchor = await trustServer(server, attempt.options.caSha256, attempt.deps, false);
  if (!anchor.ok) return anchor;
  const post = posterOf(server, anchor.value);
  try {
    const admission = await attest(post, anchor.value, attempt);
    return await redeem(post, anchor.value, admission, attempt);
  } catch (cause) {
    if (cause instanceof Refused) return err(cause.refusal);
    throw cause;
  }
}

async function attest(post: Post, { root }: Anchor, attempt: AttestedJoin) {
  const { options, keyPem, signingKeys } = attempt;
  const spki = createPublicKey(keyPem).export({ type: "spki", format: "der" });
  const bound = { caSha256: sha256OfAnchor(root) ?? "", publicKey: spki.toString("base64") };
  const challengeFor = async (tpm?: ChallengeRequest["tpm"]) => {
    const response = await post<ChallengeResponse>(CHALLENGE_PATH, { tpm });
    const binding = bindingOf({ ...bound, challenge: response.challenge }, sha256Hex);
    return { ...response, credential: response.credential ?? "", binding };
  };
  let current = await challengeFor();
  const wanted = JOIN_METHODS.filter((method) => method === (options.method ?? method));
  const reasons: string[] = [];
  for (const method of wanted.filter((one) => current.methods.includes(one))) {
    try {
      const evidence =
        method === "tpm"
          ? await tpmActivation(attempt.deps.env, async (tpm) => {
              current = await challengeFor(tpm);
              return current;
            })
          : await evidenceOf(method, current, attempt);
      const { challenge, binding } = current;
      const keySignatures = await Promise.all(signingKeys.map((key) => signText(key, binding)));
      const request = { ...bound, challenge, evidence, rule: options.rule, keySignatures };
      return await post<EvidenceResponse>(EVIDENCE_PATH, request);
    } catch (cause) {
      if (cause instanceof Refused && !OF_ONE_METHOD.includes(cause.serverCode ?? "")) throw cause;
      reasons.push(`${method}: ${messageOf(cause)}`);
    }
  }
  const none = `the mesh has no join rule${options.method ? ` for ${options.method}` : ""}`;
  throw new Refused({
    code: "not_attested",
    message: `this machine was not admitted: ${reasons.join("; ") || none}`,
    hint: "an admin compares this with `meshctl host rule list`",
  });
}

function evidenceOf(
  method: Exclude<JoinMethod, "tpm">,
  { binding, sts }: ChallengeResponse & { readonly binding: string },
  { options, deps: { env, log, wallMs } }: AttestedJoin,
): Evidence | Promise<Evidence> {
  const { certificate, key, idTokenCommand, idTokenFile } = options;
  switch (method) {
    case "aws":
      return awsCall(binding, sts, env, wallMs());
    case "aws-web-identity":
      return awsToken(binding, env, wallMs());
    case "gcp":
      return googleToken(binding, env);
    case "oidc":
      if (idTokenCommand !== undefined) return commandToken(binding, idTokenCommand, env);
      if (idTokenFile !== undefined) return fileToken(binding, idTokenFile, log);
      throw new Error("it needs --id-token-command or --id-token-file");
    case "x509":
      if (certificate === undefined) throw new Error("it needs --certificate");
      return x509Signature(binding, certificate, key ?? certificate);
    case "ssh":
      return sshSignature(binding, env, certificate, key);
  }
}

/** Tries the candidate names in order until one is free. */
async function redeem(
  post: Post,
  anchor: Anchor,
  { ticket, names, previous }: EvidenceResponse,
  { name, keyPem, stateDir, options: { servers }, deps, ...choice }: AttestedJoin,
): Promise<Result<HostState, JoinRefusal>> {
  if (name !== undefined && !matchesPattern(names, name)) {
    const message = `the rule is for ${names}, and ${JSON.stringify(name)} does not match that`;
    return err({ code: "bad_name", message, hint: "choose another --name, or leave it out" });
  }
  const random = () => crypto.randomUUID().slice(0, 6);
  const candidates =
    name === undefined
      ? [...namesFor(names, [previous, choice.previous], hostname(), random)]
      : [name];
  for (;;) {
    const host = candidates.shift() ?? "";
    const { csrPem: csr } = await createCsr(hostIdentity(anchor.trustDomain, host), keyPem);
    const response = await post(TICKET_PATH, { ticket, host, csr, wallMs: deps.wallMs() }).then(
      ok,
      err<unknown>,
    );
    if (response.ok)
      return storeJoin(response.value, { ...anchor, host, keyPem, servers }, stateDir, deps);
    const isTaken = response.error instanceof Refused && response.error.serverCode === "name_taken";
    if (!isTaken || candidates.length === 0) throw response.error;
  }
}
