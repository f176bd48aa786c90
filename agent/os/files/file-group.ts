// Grants a group access to a file with a POSIX ACL (acl(5)). Unlike chown(2), this does not require
// the owner to be root or a group member. The `sudo` group can thus use the admin socket without
// the agent's user joining it.
import { err, ok, type Result } from "#agent/base/result.ts";
import { errnoReader, mapArena, openLibrary } from "#agent/os/sys/ffi.ts";
import { errnoName } from "#agent/os/sys/libc.ts";

/** linux/posix_acl_xattr.h: version, then entries of tag, permissions and id. */
const VERSION = 2;
const [USER_OBJ, GROUP_OBJ, GROUP, MASK, OTHER] = [0x01, 0x04, 0x08, 0x10, 0x20];
const READ_WRITE = 6;
const NO_ID = 0xffff_ffff;
const NAME = "system.posix_acl_access\0";
const VALUE_AT = 64;
const PATH_AT = 256;

/**
 * Grants read and write access to the owner and this group, and none to the file's own group. The
 * error is an errno name.
 */
export function setGroupOfFile(path: string, groupId: number): Result<void, string> {
  const { base, bytes, buffer } = mapArena(8_192);
  const entries = [
    [USER_OBJ, READ_WRITE, NO_ID],
    [GROUP_OBJ, 0, NO_ID],
    [GROUP, READ_WRITE, groupId],
    [MASK, READ_WRITE, NO_ID],
    [OTHER, 0, NO_ID],
  ] as const;
  const view = new DataView(buffer, VALUE_AT);
  view.setUint32(0, VERSION, true);
  for (const [index, [tag, permissions, id]] of entries.entries()) {
    const at = 4 + 8 * index;
    view.setUint16(at, tag, true);
    view.setUint16(at + 2, permissions, true);
    view.setUint32(at + 4, id, true);
  }
  bytes.set(new TextEncoder().encode(NAME));
  bytes.set(new TextEncoder().encode(`${path}\0`), PATH_AT);
  const { setxattr } = openLibrary("libc.so.6", { setxattr: "i32 at at at word i32" });
  const errno = errnoReader();
  const length = 4 + 8 * entries.length;
  return setxattr(base + PATH_AT, base, base + VALUE_AT, length, 0) === 0
    ? ok(undefined)
    : err(errnoName(errno()));
}
