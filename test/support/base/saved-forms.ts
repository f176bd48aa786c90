// A text as Windows' editors and shells save it.

export function savedForms(text: string): Buffer[] {
  const crlf = text.replaceAll("\n", "\r\n");
  const utf16 = () => Buffer.from(`\ufeff${crlf}`, "utf16le");
  return [Buffer.from(crlf), Buffer.from(`\ufeff${crlf}`), utf16(), utf16().swap16()];
}
