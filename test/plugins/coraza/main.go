// Coraza's proxy-wasm filter, with the OWASP core rules that it embeds. test/peers/coraza builds it.
package main

import (
	"github.com/corazawaf/coraza-proxy-wasm/wasmplugin"
	"github.com/tetratelabs/proxy-wasm-go-sdk/proxywasm"
)

// Go does not run main() in a library module.
func init() { proxywasm.SetVMContext(wasmplugin.NewVMContext()) }

func main() {}
