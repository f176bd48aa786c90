// Calls the Workload API and the bundle endpoint with go-spiffe. `test/peers/spiffe` builds it.
package main

import (
	"context"
	"fmt"
	"os"

	"github.com/spiffe/go-spiffe/v2/bundle/jwtbundle"
	"github.com/spiffe/go-spiffe/v2/federation"
	"github.com/spiffe/go-spiffe/v2/spiffeid"
	"github.com/spiffe/go-spiffe/v2/svid/jwtsvid"
	"github.com/spiffe/go-spiffe/v2/svid/x509svid"
	"github.com/spiffe/go-spiffe/v2/workloadapi"
)

func must[T any](value T, err error) T {
	if err != nil {
		fmt.Println(err)
		os.Exit(0)
	}
	return value
}

type watcher struct{}

func (watcher) OnX509ContextUpdate(c *workloadapi.X509Context) {
	fmt.Println("serial", c.DefaultSVID().Certificates[0].SerialNumber, "roots", len(c.Bundles.Bundles()[0].X509Authorities()))
}
func (watcher) OnJWTBundlesUpdate(set *jwtbundle.Set) {
	for id := range set.Bundles()[0].JWTAuthorities() {
		fmt.Println("key", id)
	}
}
func (watcher) OnX509ContextWatchError(err error) { fmt.Println(err) }
func (watcher) OnJWTBundlesWatchError(err error)  { fmt.Println(err) }

func main() {
	ctx, args := context.Background(), os.Args[2:]
	client := must(workloadapi.New(ctx))
	token := func(audience string) string {
		return must(client.FetchJWTSVID(ctx, jwtsvid.Params{Audience: audience})).Marshal()
	}
	switch os.Args[1] {
	case "x509":
		id, _, err := x509svid.Verify(must(client.FetchX509SVID(ctx)).Certificates, must(client.FetchX509Bundles(ctx)))
		fmt.Println(must(id, err))
	case "jwt":
		fmt.Println(must(jwtsvid.ParseAndValidate(token(args[0]), must(client.FetchJWTBundles(ctx)), args)).Marshal())
	case "subject":
		fmt.Println(must(client.FetchJWTSVID(ctx, jwtsvid.Params{Audience: "a", Subject: spiffeid.RequireFromString(args[0])})).ID)
	case "validate":
		fmt.Println(must(client.ValidateJWTSVID(ctx, args[0], args[1])).ID)
	case "repeat":
		for range 200 {
			token("a")
			must(client.FetchX509SVID(ctx))
		}
		fmt.Println("done")
	case "endpoint":
		server := spiffeid.RequireFromString(args[1])
		auth := federation.WithSPIFFEAuth(must(client.FetchX509Bundles(ctx)), server)
		bundle := must(federation.FetchBundle(ctx, server.TrustDomain(), args[0], auth))
		id, _, err := x509svid.Verify(must(client.FetchX509SVID(ctx)).Certificates, bundle)
		fmt.Println(must(id, err), must(jwtsvid.ParseAndValidate(token("a"), bundle, []string{"a"})).ID)
	case "watch":
		go client.WatchJWTBundles(ctx, watcher{})
		must(0, client.WatchX509Context(ctx, watcher{}))
	}
}
