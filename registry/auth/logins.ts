// Runs an OpenID Connect login from start to session. The server stores nothing in between: the
// client holds the login's secrets in a sealed handle. So any server can finish a login, and
// unauthenticated clients cannot fill a table. The provider accepts each code only once.
import {
  CALLBACK_PATH,
  CLI_STATE_PREFIX,
  type FinishRequest,
  type FinishResponse,
  type ProviderRequest,
  type StartResponse,
} from "#agent/api/operator/oidc.ts";
import type { Clock } from "#agent/base/clock.ts";
import { type Budget, KeyedRateLimiter } from "#agent/base/keyed-rate-limiter.ts";
import type { Log } from "#agent/base/log.ts";
import { err, ok, type Result } from "#agent/base/result.ts";
import { makeSecret } from "#registry/ca/secrets.ts";
import type { SecretCipher } from "#registry/keys/secret-cipher.ts";
import type { CodeChecks, ProviderClient, VerifiedLogin } from "./provider-client.ts";
import type { Provider, SessionStore } from "./session-store.ts";

export const LOGIN_LIFETIME_MS = 10 * 60_000;
/** Rate limited because each login adds a version to the bounded audit log. */
const LOGINS_PER_USER: Budget = { burst: 30, refillMs: 60_000 };
const HANDLE = "login/handle";
const SUBJECTS_LISTED_MAX = 30;

export interface LoginFailure {
  readonly status: 400 | 403 | 404 | 409 | 429 | 502;
  readonly code: string;
  readonly message: string;
  readonly hint: string;
}

/** The client that logs in: the dashboard at an origin, or the CLI. */
export type LoginClient = { readonly origin: string } | { readonly isPasted: boolean };

interface Handle {
  readonly issuer: string;
  readonly isPage: boolean;
  readonly untilMs: number;
  readonly flow: CodeChecks | { readonly deviceCode: string };
}

interface LoginsDeps {
  readonly sessions: SessionStore;
  readonly cipher: SecretCipher;
  readonly clock: Clock;
  readonly log: Log;
}

const AGAIN = "start the login again";
export const NO_PROVIDER: LoginFailure = {
  status: 404,
  code: "no_provider",
  message: "login by OpenID Connect is not set up",
  hint: "an admin sets it up with `meshctl auth oidc set`; operator tokens work without it",
};
const STALE: LoginFailure = {
  status: 400,
  code: "login_over",
  hint: AGAIN,
  message: "this login timed out, or the provider's settings changed meanwhile",
};

export class Logins {
  readonly #deps: LoginsDeps;
  readonly #rateLimiter: KeyedRateLimiter;

  constructor(deps: LoginsDeps) {
    this.#deps = deps;
    this.#rateLimiter = new KeyedRateLimiter(LOGINS_PER_USER, deps.clock);
  }

  /** Checks the settings by fetching the provider's discovery document, as a login would. */
  check(settings: ProviderRequest): Promise<Result<unknown, LoginFailure>> {
    return this.#callProvider(settings, () => Promise.resolve());
  }

  async start(loginClient: LoginClient): Promise<Result<StartResponse, LoginFailure>> {
    const provider = await this.#deps.sessions.provider();
    if (provider === undefined) return err(NO_PROVIDER);
    const isPage = "origin" in loginClient;
    const [first = ""] = provider.urls;
    if (isPage && !provider.urls.includes(loginClient.origin))
      return err({
        status: 400,
        code: "other_origin",
        hint: "or add this address with `meshctl auth oidc set --url`",
        message: `the provider redirects to ${first}: open the dashboard there`,
      });
    const untilMs = this.#deps.clock.wallMs() + LOGIN_LIFETIME_MS;
    const sealed = (flow: Handle["flow"]): string =>
      this.#deps.cipher.seal(
        HANDLE,
        JSON.stringify({ issuer: provider.issuer, isPage, untilMs, flow } satisfies Handle),
      );
    return this.#callProvider(provider, async (client) => {
      if (!isPage && !loginClient.isPasted && provider.hasDeviceFlow) {
        // Many providers allow the device flow only for some clients. Fall back to the code flow.
        const started = await client.startDevice().catch(() => undefined);
        if (started !== undefined) {
          const { deviceCode, url, ...device } = started;
          return { handle: sealed({ deviceCode }), url, device };
        }
      }
      const checks = {
        redirectUri: (isPage ? loginClient.origin : first) + CALLBACK_PATH,
        state: (isPage ? "" : CLI_STATE_PREFIX) + makeSecret(),
        nonce: makeSecret(),
        verifier: makeSecret(),
      };
      return { handle: sealed(checks), url: await client.authorizationUrl(checks) };
    });
  }

  /**
   * Completes a login and creates the session. `from` is the client's address for the audit log;
   * undefined for loopback.
   */
  async finish(
    { handle: text, redirectUrl: callbackUrl = "" }: FinishRequest,
    isPage: boolean,
    from = "loopback",
  ): Promise<Result<FinishResponse, LoginFailure>> {
    const { sessions, cipher, clock } = this.#deps;
    const provider = await sessions.provider();
    if (provider === undefined) return err(NO_PROVIDER);
    const handle = JSON.parse(cipher.open(HANDLE, text) ?? "null") as Handle | null;
    if (handle?.issuer !== provider.issuer || handle.isPage !== isPage) return err(STALE);
    if (clock.wallMs() >= handle.untilMs) return err(STALE);
    const { flow } = handle;
    const query = URL.parse(callbackUrl)?.searchParams;
    if ("state" in flow && query?.get("state") !== flow.state)
      return err({
        status: 400,
        code: "other_login",
        hint: AGAIN,
        message: "this is not the complete URL that the browser was redirected to for this login",
      });
    const verified = await this.#callProvider<VerifiedLogin | "pending" | "slow_down">(
      provider,
      (client) =>
        "state" in flow ? client.redeem(flow, `${query}`) : client.pollDevice(flow.deviceCode),
    );
    if (!verified.ok) return verified;
    if (typeof verified.value === "string") return ok({ is: verified.value });
    return this.#createSession(verified.value, provider, { isPage, from });
  }

  async #createSession(
    verified: VerifiedLogin,
    provider: Provider,
    client: { readonly isPage: boolean; readonly from: string },
  ): Promise<Result<FinishResponse, LoginFailure>> {
    const { sessions, log } = this.#deps;
    const { user } = verified;
    if (this.#rateLimiter.take(user.name) > 0)
      return err({
        status: 429,
        code: "too_many_logins",
        message: `too many logins by ${user.name}`,
        hint: "wait a minute; scripts log in with an operator token",
      });
    const created = await sessions.create(user, provider, client);
    if (created.ok) {
      const { token, roles, expiresAtMs } = created.value;
      return ok({ is: "done", token, operator: user.name, roles, expiresAtMs });
    }
    log.warn("login refused", { operator: user.name, reason: created.error, from: client.from });
    if (created.error === "changed") return err(STALE);
    if (created.error === "unbound") return err(noRoleFailure(verified, provider));
    return err({
      status: 409,
      code: "too_many_sessions",
      message: "too many users are logged in",
      hint: "an admin ends sessions with `meshctl auth oidc revoke`",
    });
  }

  async #callProvider<T>(
    settings: ProviderRequest,
    step: (client: ProviderClient) => Promise<T>,
  ): Promise<Result<T, LoginFailure>> {
    const { ProviderClient: Client, reasonOf } = await import("./provider-client.ts");
    try {
      return ok(await step(await Client.discover(settings)));
    } catch (cause) {
      const reason = reasonOf(cause);
      this.#deps.log.warn("request to the OpenID provider failed", {
        issuer: settings.issuer,
        reason,
      });
      return err({
        status: 502,
        code: "provider_failed",
        message: `${settings.issuer}: ${reason}`,
        hint: "try again, or compare `meshctl auth oidc show` with the provider's settings; operator tokens work without the provider",
      });
    }
  }
}

/**
 * The error for a user without a role. It lists the subjects that the provider sent, because a
 * missing claim is the usual mistake.
 */
function noRoleFailure(
  { user, hasGroupsElsewhere }: VerifiedLogin,
  { groupsClaim }: Provider,
): LoginFailure {
  const { name, subjects } = user;
  const listed = subjects.slice(0, SUBJECTS_LISTED_MAX).join(", ");
  const hasGroups = subjects.some((one) => one.startsWith("group:"));
  const why = hasGroupsElsewhere
    ? ", and no groups because there are too many: use app roles (--groups-claim roles)"
    : `, and no groups in the claim "${groupsClaim}"`;
  return {
    status: 403,
    code: "no_role",
    message: `${name} has no role in this mesh. The provider sent ${listed}${hasGroups ? "" : why}`,
    hint: "an admin gives one with `meshctl auth oidc bind SUBJECT ROLE`",
  };
}
