// Tests the rotation and the bound of ticket keys. Each context of the runtime has its own key.
import { expect, test } from "bun:test";
import { VirtualClock } from "#test/support/base/virtual-clock.ts";
import { TICKET_KEY_LIFETIME_MS, TICKET_KEYS_MAX, TicketContexts } from "./ticket-contexts.ts";

const certificate = (digest: string) => ({ digest, withTickets: () => ({}) });

test("a ticket key rotates at the end of its lifetime, even while it is in use", () => {
  const clock = new VirtualClock();
  const contexts = new TicketContexts(clock);
  const context = contexts.of("shop", certificate("shop"));
  clock.pass(TICKET_KEY_LIFETIME_MS - 1);
  expect(contexts.of("shop", certificate("shop"))).toBe(context);
  clock.pass(1);
  expect(contexts.of("shop", certificate("shop"))).not.toBe(context);
});

test("invented names under a wildcard are bounded, and displace no other key", () => {
  const contexts = new TicketContexts(new VirtualClock());
  const shop = contexts.of("shop", certificate("shop"));
  const www = contexts.of("www", certificate("wildcard"));
  for (let i = 0; i < TICKET_KEYS_MAX; i++) contexts.of(`name${i}`, certificate("wildcard"));
  expect(contexts.of("another", certificate("wildcard"))).toBeUndefined();
  expect(contexts.of("www", certificate("wildcard"))).toBe(www);
  expect(contexts.of("blog", certificate("blog"))).toBeDefined();
  expect(contexts.of("shop", certificate("shop"))).toBe(shop);
});
