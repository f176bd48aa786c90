// Decodes the files that a user gives to a command.

/** UTF-8, or UTF-16LE after its byte order mark, which `>` of Windows PowerShell 5 writes. */
export const decodeText = (bytes: Buffer): string =>
  bytes[0] === 0xff && bytes[1] === 0xfe ? bytes.toString("utf16le", 2) : bytes.toString("utf8");
