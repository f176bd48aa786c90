// Tests sending netfilter transactions from a helper thread.
import { expect, test } from "bun:test";
import { isSkipped, NEEDS_PRIVILEGES } from "#test/support/base/skip.ts";
import { encode, message, text, transaction } from "./netfilter.ts";
import { AsyncNetfilterSocket } from "./netfilter-async.ts";
import { NLM_F_REQUEST } from "./socket.ts";

const ENOENT = 2;
const INET = 1;
const DELETE_TABLE = (10 << 8) | 2;
/** A transaction that fails and changes nothing, because the table does not exist. */
const REFUSED = transaction(
  message(DELETE_TABLE, NLM_F_REQUEST, INET, encode([1, text("ironmesh_of_no_agent")])),
);
const NOTHING = transaction();

// Only root may send these messages.
const testAsRoot = test.skipIf(isSkipped("netfilter requests", NEEDS_PRIVILEGES));

testAsRoot("a rejected transaction returns the kernel's errno", () => {
  const aside = new AsyncNetfilterSocket(900);
  expect([aside.send(REFUSED), aside.send(NOTHING)]).toEqual([ENOENT, 0]);
});

testAsRoot("a late reply is not mistaken for the reply to the next transaction", async () => {
  const aside = new AsyncNetfilterSocket(0);
  const replies = new Set<number>();
  for (let i = 0; i < 20; i++) {
    aside.send(REFUSED);
    await Bun.sleep(5);
    replies.add(aside.send(NOTHING));
    await Bun.sleep(5);
  }
  expect(replies).not.toContain(ENOENT);
});
