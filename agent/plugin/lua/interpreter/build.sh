#!/usr/bin/env bash
# Builds interpreter.json from Debian's Lua sources and this folder. The output is reproducible on
# Debian 12, after: apt-get install clang-14 lld-14 wasi-libc libclang-rt-14-dev-wasm32 patch curl
set -euo pipefail
here=$(cd "$(dirname "$0")" && pwd)
work=$(mktemp -d); trap 'rm -rf "$work"' EXIT
cd "$work"
package=$(apt-get download --print-uris lua5.2 | cut -d"'" -f2)
curl -fsS -o lua.tar.gz "${package%/*}/lua5.2_5.2.4.orig.tar.gz"
sha256sum --quiet -c <<<"86fb7e23cbbddfcd92684e5f8017ff41c9112251d1656dbece415a97fad171c0  lua.tar.gz"
tar xf lua.tar.gz --strip-components=2 --wildcards '*/src/*'
for name in luajit speed; do patch -s -p1 <"$here/$name.patch"; done
for name in json library stream; do od -An -v -tu1 "$here/$name.lua" | sed 's/[0-9]\+/&,/g' >"$name.inc"; done
# The stack comes first in memory, so that its overflow traps. Clang would run any wasm-opt on the
# PATH when it links with -O2, so linking is a separate step.
clang-14 --target=wasm32-wasi -O2 -w -mnontrapping-fptoint -msign-ext -I. -I"$here" -c "$here/main.c"
clang-14 --target=wasm32-wasi -mexec-model=reactor -Wl,--strip-all,--stack-first,-z,stack-size=524288 main.o -o lua.wasm
sources=$(cd "$here" && cat bit.c json.lua library.lua luajit.patch main.c patterns.c speed.patch stream.lua strings.c | sha256sum | cut -d' ' -f1)
printf '{\n  "sourcesSha256": "%s",\n  "base64": "%s"\n}\n' "$sources" "$(base64 -w0 lua.wasm)" >"$here/interpreter.json"
