// Runs Tailscale's control server for tests, and its relay, at the address in the first argument.
package main

import (
	"log"
	"net/http"
	"os"
	"testing"

	"tailscale.com/tailcfg"
	"tailscale.com/tstest/integration"
	"tailscale.com/tstest/integration/testcontrol"
)

type logger struct{ *testing.T }

func (logger) Logf(format string, args ...any) { log.Printf(format, args...) }

func main() {
	listen := os.Args[1] + ":9911"
	log.Fatal(http.ListenAndServe(listen, &testcontrol.Server{
		DERPMap:         integration.RunDERPAndSTUN(logger{&testing.T{}}, log.Printf, os.Args[1]),
		ExplicitBaseURL: "http://" + listen,
		DNSConfig: &tailcfg.DNSConfig{
			Proxied:      true,
			ExtraRecords: []tailcfg.DNSRecord{{Name: "www.example.org.", Value: "192.0.2.53"}},
		},
	}))
}
