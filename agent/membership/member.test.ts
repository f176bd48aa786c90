// Tests how indirect probes mark a member down or up.
import { expect, test } from "bun:test";
import { Member } from "./member.ts";

/** A member that never replied to this one, so only indirect probes can confirm its death. */
function deadUnreachableMember(): Member {
  const member = new Member({ name: "vm-0", address: "10.0.0.1", port: 1 });
  member.known = { status: "dead", incarnation: 0, sinceMs: 0 };
  member.isUnreachable = true;
  return member;
}

test.each([0, 1])(
  "probing through only %d helpers does not mark a member down before a reply",
  (helpers) => {
    const member = deadUnreachableMember();
    member.setHelperCount(3);
    member.recordIndirectResult("vm-1", false);
    member.setHelperCount(helpers);
    expect(member.isDown).toBe(false);
    member.recordIndirectResult("vm-2", false);
    expect(member.isDown).toBe(true);
  },
);

test("probing through more helpers keeps a member down until one of them reaches it", () => {
  const member = deadUnreachableMember();
  member.setHelperCount(1);
  member.recordIndirectResult("vm-1", false);
  member.setHelperCount(3);
  member.recordIndirectResult("vm-1", false);
  expect(member.isDown).toBe(true);
  member.recordIndirectResult("vm-2", true);
  member.recordIndirectResult("vm-1", false);
  expect(member.isDown).toBe(false);
});
