// Serves the data threads' queries for OIDCAuthentications. Only this thread reads client secrets and
// contacts providers. It keeps running in an old process, which still serves requests.
import type { AgentWarning } from "#agent/api/session/admin.ts";
import type { OidcCredential } from "#agent/api/session/oidc.ts";
import { KeyedRateLimiter } from "#agent/base/keyed-rate-limiter.ts";
import { err, ok } from "#agent/base/result.ts";
import { isSameJson } from "#agent/base/same-json.ts";
import { GIVEN_CREDENTIALS, readOidcCredential } from "#agent/control/identity/gateway-secrets.ts";
import type { Subsystem } from "#agent/control/state/subsystem.ts";
import { cookieCipher } from "#agent/pki/oidc/cookie-cipher.ts";
import type { OidcPolicy } from "#agent/policy/oidc/policy.ts";
import { CookieCodec, type OidcQuery, type OidcResult } from "#agent/policy/oidc/session.ts";
import type { Snapshot } from "#agent/policy/snapshot.ts";
import { classifyFailure, Provider, type ProviderFailure } from "./provider.ts";
import { Revocations, type RevocationsDeps } from "./revocations.ts";
import { Sessions } from "./sessions.ts";

/** For each policy, because any client can make a login fail. */
const LOG_LINES = { burst: 10, refillMs: 6_000 };
/** A site without users would otherwise report its last failure for ever. */
const WARNING_MS = 600_000;

interface RelyingPartyDeps extends RevocationsDeps {
  /** The data threads must drop their cookie keys. */
  onKeysChanged(): void;
}

interface Client {
  readonly policy: OidcPolicy;
  readonly credential: OidcCredential;
  readonly key: string;
  readonly provider: Provider;
  outage?: { readonly step: string; readonly reason: string; readonly atMs: number } | undefined;
}

export class RelyingParty implements Subsystem {
  readonly revocations: Revocations;
  readonly #deps: RelyingPartyDeps;
  readonly #sessions: Sessions;
  readonly #logLines: KeyedRateLimiter;
  /** By idOf(). */
  readonly #clients = new Map<string, Client>();
  #policies = new Map<string, OidcPolicy>();

  constructor(deps: RelyingPartyDeps) {
    this.#deps = deps;
    this.revocations = new Revocations(deps);
    this.#sessions = new Sessions({ ...deps, revocations: this.revocations });
    this.#logLines = new KeyedRateLimiter(LOG_LINES, deps.clock);
    deps.files.watch((group) => {
      if (!group.startsWith(GIVEN_CREDENTIALS)) return;
      for (const [id, { policy, credential }] of this.#clients)
        if (!isSameJson(credential, readOidcCredential(deps.files, policy.credential)))
          this.#clients.delete(id);
      deps.onKeysChanged();
    });
  }

  apply({ workloads }: Pick<Snapshot, "workloads">): void {
    const policies = workloads.flatMap(({ oidc = [] }) => oidc);
    this.revocations.apply(policies);
    this.#policies = new Map(policies.map((policy) => [idOf(policy), policy]));
    for (const id of this.#clients.keys()) if (!this.#policies.has(id)) this.#clients.delete(id);
    // Finds a wrong issuer before the first user does.
    for (const [id, policy] of this.#policies)
      if (!this.#clients.has(id)) void this.serve({ is: "authorization_url", policy });
  }

  pause(): Promise<void> {
    return this.revocations.store();
  }

  /** The exchange continues, because connections drain afterwards. */
  stop(): Promise<void> {
    return this.revocations.store();
  }

  /** Never rejects. */
  async serve(query: OidcQuery): Promise<OidcResult> {
    const { policy } = query;
    const client = this.#clientFor(policy);
    if (client === undefined) return err("unavailable");
    const { key, provider } = client;
    const report = (failure?: ProviderFailure): void => this.#report(client, query.is, failure);
    try {
      if (query.is === "key") return { ...ok(key), revoked: await this.revocations.all(policy) };
      if (query.is === "authorization_url") {
        const url = await provider.authorizationUrl();
        if (client.outage?.step === query.is) report();
        return ok(url);
      }
      const site = { policy, provider, report, codec: new CookieCodec(cookieCipher, key, query) };
      if (query.is === "callback")
        return ok(await this.#sessions.create(site, query.login, query.query));
      if (query.is === "logout") return ok(await this.#sessions.end(site, query.sealed));
      return await this.#sessions.refresh(site, query.sealed);
    } catch (cause) {
      const failure = classifyFailure(cause);
      report(failure);
      return err(failure.is);
    }
  }

  /** Undefined if the host lacks the secret. */
  #clientFor(policy: OidcPolicy): Client | undefined {
    const known = this.#clients.get(idOf(policy));
    if (known !== undefined) return known;
    const credential = readOidcCredential(this.#deps.files, policy.credential);
    const key = credential?.cookieKeys[policy.name];
    if (credential === undefined || key === undefined) return undefined;
    const client = {
      policy,
      credential,
      key,
      provider: new Provider(policy, credential, this.#deps.clock),
    };
    this.#clients.set(idOf(policy), client);
    return client;
  }

  #report(client: Client, step: string, failure: ProviderFailure | undefined): void {
    const { clock, log } = this.#deps;
    const policy = client.policy.name;
    if (failure?.is !== "rejected")
      client.outage = failure && { ...failure, step, atMs: clock.nowMs() };
    if (failure !== undefined && this.#logLines.take(policy) === 0)
      log.warn("an OpenID Connect request failed", { policy, step, reason: failure.reason });
  }

  get warning(): AgentWarning | undefined {
    return this.revocations.task.warning;
  }

  get warnings(): (AgentWarning | undefined)[] {
    return [...this.#policies.values()].map((policy) => {
      const client = this.#clientFor(policy);
      if (client === undefined)
        return {
          code: "oidc_unavailable",
          message: `OIDCAuthentication ${policy.name} has no client secret, so its requests get 503`,
          hint: `run \`meshctl resource secret create ${policy.credential} --client-secret FILE\``,
        };
      const { outage } = client;
      if (outage === undefined || this.#deps.clock.nowMs() > outage.atMs + WARNING_MS)
        return undefined;
      return {
        code: "oidc_unavailable",
        message: `the provider of OIDCAuthentication ${policy.name} fails, so users cannot log in: ${outage.reason}`,
        hint: `check that this host reaches ${policy.issuer}, and check the client secret and the CA in the secret ${policy.credential}`,
      };
    });
  }
}

/** Each query brings its policy, because a thread may serve an older snapshot. */
const idOf = (policy: OidcPolicy): string => JSON.stringify(policy);
