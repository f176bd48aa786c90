// End users of the requests that a workload gets: who they are by their tokens, and what the app is told of them.

import type { ReachedPort } from "../../policy/authz/attributes.ts";
import { Authenticator, TokenWait } from "../../policy/jwt/authenticate.ts";
import { KeyBook, type ToldKeys } from "../../policy/jwt/jwks-cache.ts";
import { isPreflight } from "../../policy/jwt/token-locations.ts";
import type { RefusedToken, VerifiedToken } from "../../policy/jwt/validate.ts";
import { TokenDesk } from "../../policy/jwt/verifier.ts";
import type { TokenRule } from "../../policy/jwt-rules.ts";
import { reaches } from "../../policy/listener-clients.ts";
import { forbidTrailer } from "../../protocol/http1/body.ts";
import type { RequestHead } from "../../protocol/http1/head.ts";
import { cutQuery, dropDisguises, foldedName } from "../../protocol/http1/strip.ts";
import type { DataPlaneDeps } from "../connection/deps.ts";
import type { Held } from "../http/paused-request.ts";
import { hideParam } from "../http/request/access-record.ts";
import type { AddedFields, HeadView } from "../http/request/head-view.ts";
import { answerOf, type LocalAnswer } from "../http/request/traffic-plan.ts";
import { FAILURES } from "../upstream/failure.ts";

/** Longest part of a request's URL that `www-authenticate` repeats, as in Envoy. */
const REALM_CHARS_MAX = 256;

export class EndUsers {
  readonly #authenticator: Authenticator;
  /** Of requests that this workload sends. */
  #reader: Authenticator | undefined;
  readonly #desk: TokenDesk;
  /** Fields that only the agent may write. */
  readonly #own: readonly Uint8Array[];
  /** Of headers that hold tokens: whoever writes them otherwise means them all the same. */
  readonly #places: readonly (readonly [folded: Uint8Array, name: string])[];
  /** By which rules hold there, where some do not hold for all calls. */
  readonly #some = new Map<string, EndUsers>();
  readonly #isForAll: boolean;

  constructor(rules: readonly TokenRule[], desk: TokenDesk) {
    this.#desk = desk;
    this.#isForAll = rules.every(({ ports }) => ports === undefined);
    this.#authenticator = new Authenticator(rules, desk);
    const own = rules.flatMap(({ payloadHeader = [], claimHeaders = [] }) => [
      ...[payloadHeader].flat(),
      ...claimHeaders.map(({ header }) => header),
    ]);
    for (const name of own) forbidTrailer(name);
    for (const { from } of rules)
      for (const place of from) if (place.is === "param") hideParam(place.name);
    this.#own = [...new Set(own)].map(foldedName);
    const headers = rules.flatMap(({ from }) =>
      from.flatMap((place) => (place.is === "header" ? place.name : [])),
    );
    this.#places = [...new Set(headers)]
      .filter((name) => /[^a-z0-9]/.test(name))
      .map((name) => [foldedName(name), name]);
  }

  /** By the rules that hold for such calls. Undefined: none does. */
  for(reached: ReachedPort, authority: string): EndUsers | undefined {
    if (this.#isForAll) return this;
    const { rules } = this.#authenticator;
    const holding = rules.filter((rule) => reaches(rule, reached, authority));
    if (holding.length === 0) return undefined;
    const key = holding.map((rule) => rules.indexOf(rule)).join();
    const found =
      this.#some.get(key) ??
      new EndUsers(
        holding.map((rule) => ({ ...rule, ports: undefined })),
        this.#desk,
      );
    this.#some.set(key, found);
    return found;
  }

  /** Undefined: the request may go on, and `view` knows its user. A refusal has no decision's id yet. */
  admit(
    view: HeadView,
    wallMs: number,
    held: Held | undefined,
    caller: string,
  ): RefusedToken | LocalAnswer | Held | undefined {
    const { head } = view;
    for (const name of this.#own) dropDisguises(head, name);
    for (const [folded, name] of this.#places) dropDisguises(head, folded, name);
    if (isPreflight(head)) return undefined;
    const found = this.#authenticator.check(head, wallMs, held instanceof TokenWait, caller);
    if (found === undefined) return undefined;
    if (found.is === "too_many") return answerOf(FAILURES.too_many_held);
    if (found.is === "held") return Object.assign(found, { before: held });
    if (found.is !== "verified") return found;
    view.know(found, addedBy(found));
    return undefined;
  }

  /** For a route: who the user is, if a valid token says so. Nothing is refused or removed, since the called host decides. */
  recognize(view: HeadView, wallMs: number, held: Held | undefined): Held | undefined {
    this.#reader ??= new Authenticator(
      this.#authenticator.rules.map((rule) => ({ ...rule, isForwarded: true })),
      this.#desk,
    );
    const found = this.#reader.check(view.head, wallMs, held instanceof TokenWait);
    if (found?.is === "held") return found;
    if (found?.is === "verified") view.know(found, undefined);
    return undefined;
  }

  /** Path and query without the tokens that cutTokens() will take out. */
  targetWithoutTokens(head: RequestHead, wallMs: number): string {
    const tokens = this.#authenticator.paramsToCut(head, wallMs);
    if (tokens.length === 0) return head.target;
    const query = tokens.reduce((rest, { start, end }) => {
      const kept = start === 0 && end + 1 < rest.length ? 1 : 0; // the question mark
      return rest.slice(0, start + kept) + rest.slice(end + 1 + kept);
    }, `?${head.query}`);
    return head.path + query;
  }

  /** Once it is decided that the request goes on: changes what was received. */
  cutTokens(head: RequestHead, wallMs: number): void {
    for (const { start, end } of this.#authenticator.paramsToCut(head, wallMs))
      cutQuery(head, head.queryStart + start, head.queryStart + end);
  }
}

/** Made once for each token. */
const added = new WeakMap<VerifiedToken, AddedFields>();

function addedBy(token: VerifiedToken): AddedFields | undefined {
  if (token.output.length === 0) return undefined;
  let found = added.get(token);
  if (found === undefined) {
    found = { fields: token.output, bytes: token.outputBytes };
    added.set(token, found);
  }
  return found;
}

/** RFC 6750 3, in Envoy's form. */
export function refusalOf({ status, reason }: RefusedToken, { head }: HeadView): LocalAnswer {
  const url = `http://${head.authority}${head.path}`.slice(0, REALM_CHARS_MAX);
  const realm = url.replace(/[\\"]/g, encodeURIComponent);
  return {
    ...answerOf(FAILURES.unauthenticated, [
      ["www-authenticate", `Bearer realm="${realm}", error="invalid_token"`],
    ]),
    status,
    details: `jwt_authn_access_denied{${reason.replaceAll(" ", "_")}}`,
    body: `${reason}\n`,
  };
}

/** Of one thread: the same rules have the same users from one snapshot to the next, so that known tokens stay known. */
export class EndUserBook {
  readonly #desk: TokenDesk;
  readonly #keys: KeyBook;
  readonly #byText = new Map<string, EndUsers>();
  #byRules = new WeakMap<readonly TokenRule[], EndUsers>();

  constructor(desk: TokenDesk, keys: KeyBook) {
    this.#desk = desk;
    this.#keys = keys;
  }

  of(rules: readonly TokenRule[] | undefined): EndUsers | undefined {
    return rules && this.#byRules.get(rules);
  }

  /** All rules of a snapshot that is to be used. */
  follow(all: readonly (readonly TokenRule[])[]): void {
    if (all.length === 0 && this.#byText.size === 0) return;
    const texts = new Set<string>();
    for (const rules of all) {
      const text = JSON.stringify(rules);
      texts.add(text);
      const users = this.#byText.get(text) ?? new EndUsers(rules, this.#desk);
      this.#byText.set(text, users);
      this.#byRules.set(rules, users);
    }
    for (const text of this.#byText.keys()) if (!texts.has(text)) this.#byText.delete(text);
    this.#keys.keep(all.flat().map(({ keys }) => keys));
  }

  hear(told: readonly ToldKeys[]): void {
    this.#keys.hear(told);
  }
}

export function endUserBook({
  tokens,
  clock,
  bug,
}: Pick<DataPlaneDeps, "tokens" | "clock" | "bug">): EndUserBook {
  const keys = new KeyBook((url) => tokens.askKeys(url));
  const desk = new TokenDesk({
    keys,
    verify: (...asked) => tokens.verify(...asked),
    onJudging: () => tokens.onJudging?.(),
    wallMs: () => clock.wallMs(),
    bug,
  });
  return new EndUserBook(desk, keys);
}
