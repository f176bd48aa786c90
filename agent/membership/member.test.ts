import { expect, test } from "bun:test";
import { Member } from "./member.ts";

/** It never answered this member, so only thirds can confirm its death. */
function deadUnreachableMember(): Member {
  const member = new Member({ name: "vm-0", address: "10.0.0.1", port: 1 });
  member.known = { status: "dead", incarnation: 0, sinceMs: 0 };
  member.isUnreachable = true;
  return member;
}

test.each([0, 1])("asking only %d thirds lowers no member before an answer", (helpers) => {
  const member = deadUnreachableMember();
  member.setHelperCount(3);
  member.recordIndirectResult("vm-1", false);
  member.setHelperCount(helpers);
  expect(member.isDown).toBe(false);
  member.recordIndirectResult("vm-2", false);
  expect(member.isDown).toBe(true);
});

test("asking more thirds leaves a member lowered until one of them reaches it", () => {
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
