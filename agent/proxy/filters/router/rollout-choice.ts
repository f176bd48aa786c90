// Chooses the version of a service for a request during a Rollout: at random, or sticky by cookie.
import type { Random } from "#agent/base/clock.ts";
import { cookiesNamed } from "#agent/policy/jwt/token-locations.ts";
import type { Destination, RolloutPart } from "#agent/policy/routing.ts";
import type { RequestHead } from "#agent/protocol/http1/head.ts";
import { keyHash } from "#agent/resilience/consistent-hash.ts";
import type { RolloutGuard } from "#agent/resilience/rollout-guard.ts";

interface Choice {
  readonly destination: Destination;
  /** A Set-Cookie value that sends the client's later requests to the same version. */
  readonly newCookie: string | undefined;
}

const CHANCES = 2 ** 32;
/** A session cookie, which lasts until the browser exits. */
const ATTRIBUTES = "Path=/; HttpOnly; SameSite=Lax";

export function chooseVersion(
  old: Destination,
  { to = old }: RolloutPart,
  guard: RolloutGuard,
  head: RequestHead,
  random: Random,
): Choice {
  const { cookie, name, percent } = guard;
  const choose = (chance: number) => (chance * 100 < percent && guard.isOpen ? to : old);
  if (cookie === undefined) return { destination: choose(random.unit()), newCookie: undefined };
  const known = cookiesNamed(head, cookie)[0];
  const value = known ?? `${randomHex(random)}${randomHex(random)}`;
  // Hash with the rollout's name, so that different clients go first in each rollout.
  const chance = (keyHash(`${name} ${value}`) >>> 0) / CHANCES;
  const newCookie = known === undefined ? `${cookie}=${value}; ${ATTRIBUTES}` : undefined;
  return { destination: choose(chance), newCookie };
}

const randomHex = (random: Random): string => (random.int32() >>> 0).toString(16).padStart(8, "0");
