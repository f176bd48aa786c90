// A SPIFFE trust domain made of go-spiffe alone: `partner BUNDLE_FILE`. It has its own CA, serves its
// bundle on port 8443 and an mTLS app on 9443, and takes the test's orders on 127.0.0.1:7000.
// `test/peers/spiffe-partner` builds it.
package main

import (
	"crypto"
	"crypto/ecdsa"
	"crypto/elliptic"
	"crypto/rand"
	"crypto/tls"
	"crypto/x509"
	"crypto/x509/pkix"
	"fmt"
	"io"
	"math/big"
	"net/http"
	"net/url"
	"os"
	"sync/atomic"
	"time"

	"github.com/spiffe/go-spiffe/v2/bundle/spiffebundle"
	"github.com/spiffe/go-spiffe/v2/bundle/x509bundle"
	"github.com/spiffe/go-spiffe/v2/federation"
	"github.com/spiffe/go-spiffe/v2/spiffeid"
	"github.com/spiffe/go-spiffe/v2/spiffetls/tlsconfig"
	"github.com/spiffe/go-spiffe/v2/svid/x509svid"
)

func must[T any](value T, err error) T {
	if err != nil {
		panic(err)
	}
	return value
}

type authority struct {
	certificate *x509.Certificate
	key         crypto.Signer
}

// Without an issuer, the result is a root.
func issue(id string, issuer *authority) *authority {
	key := must(ecdsa.GenerateKey(elliptic.P256(), rand.Reader))
	own := &x509.Certificate{
		SerialNumber: big.NewInt(time.Now().UnixNano()), Subject: pkix.Name{Organization: []string{"SPIFFE"}},
		NotBefore: time.Now().Add(-time.Minute), NotAfter: time.Now().Add(time.Hour),
		URIs: []*url.URL{must(url.Parse(id))}, BasicConstraintsValid: true, IsCA: issuer == nil,
	}
	if issuer == nil {
		own.KeyUsage, issuer = x509.KeyUsageCertSign, &authority{own, key}
	} else {
		own.Subject.Organization = []string{"SPIRE"}
		own.KeyUsage = x509.KeyUsageDigitalSignature
		own.ExtKeyUsage = []x509.ExtKeyUsage{x509.ExtKeyUsageServerAuth, x509.ExtKeyUsageClientAuth}
	}
	der := must(x509.CreateCertificate(rand.Reader, own, issuer.certificate, key.Public(), issuer.key))
	return &authority{must(x509.ParseCertificate(der)), key}
}

var signer atomic.Pointer[authority]

// Each handshake gets a new certificate of the current root.
type identity string

func (id identity) GetX509SVID() (*x509svid.SVID, error) {
	leaf := issue(string(id), signer.Load())
	return &x509svid.SVID{Certificates: []*x509.Certificate{leaf.certificate}, PrivateKey: leaf.key}, nil
}

func serve(address string, config *tls.Config, handler http.Handler) {
	panic((&http.Server{Addr: address, TLSConfig: config, Handler: handler}).ListenAndServeTLS("", ""))
}

func main() {
	own := spiffebundle.New(spiffeid.RequireTrustDomainFromString("acme.example"))
	own.SetRefreshHint(time.Second)
	signer.Store(issue("spiffe://acme.example", nil))
	own.AddX509Authority(signer.Load().certificate)
	must(0, own.AddJWTAuthority("key", signer.Load().key.Public()))
	must(0, os.WriteFile(os.Args[1], must(own.Marshal()), 0o644))
	meshDomain := spiffeid.RequireTrustDomainFromString("mesh.local")
	mesh := spiffebundle.New(meshDomain)
	var next *authority

	go serve(":8443", tlsconfig.TLSServerConfig(identity("spiffe://acme.example/spire/server")),
		must(federation.NewHandler(own.TrustDomain(), own)))
	go serve(":9443", tlsconfig.MTLSServerConfig(identity("spiffe://acme.example/ledger"), mesh, tlsconfig.AuthorizeAny()),
		http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
			fmt.Fprint(w, r.Proto, " ", r.TLS.PeerCertificates[0].URIs[0])
		}))

	order := func(name string, run func(r *http.Request) any) {
		http.HandleFunc("/"+name, func(w http.ResponseWriter, r *http.Request) {
			defer func() {
				if failure := recover(); failure != nil {
					fmt.Fprint(w, "failed: ", failure)
				}
			}()
			fmt.Fprint(w, run(r))
		})
	}
	order("trust", func(r *http.Request) any {
		first := must(x509bundle.Load(meshDomain, r.FormValue("root")))
		server := spiffeid.RequireFromPath(meshDomain, "/ns/ironmesh-system/sa/config-server")
		fetched := must(federation.FetchBundle(r.Context(), meshDomain, r.FormValue("url"), federation.WithSPIFFEAuth(first, server)))
		mesh.SetX509Authorities(fetched.X509Authorities())
		return len(mesh.X509Authorities())
	})
	client := func(r *http.Request) *tls.Config {
		server := tlsconfig.AuthorizeID(spiffeid.RequireFromPath(meshDomain, "/ns/shop/sa/billing"))
		return tlsconfig.MTLSClientConfig(identity(r.FormValue("as")), mesh, server)
	}
	order("get", func(r *http.Request) any {
		transport := &http.Transport{TLSClientConfig: client(r), ForceAttemptHTTP2: r.FormValue("h2") != ""}
		response := must((&http.Client{Transport: transport}).Get(r.FormValue("url")))
		return fmt.Sprint(response.Proto, " ", response.StatusCode, " ", string(must(io.ReadAll(response.Body))))
	})
	order("echo", func(r *http.Request) any {
		connection := must(tls.Dial("tcp", r.FormValue("address"), client(r)))
		reply := make([]byte, must(connection.Write([]byte("hello"))))
		return string(reply[:must(io.ReadFull(connection, reply))])
	})
	order("prepare", func(*http.Request) any {
		next = issue("spiffe://acme.example", nil)
		own.AddX509Authority(next.certificate)
		return "ok"
	})
	order("activate", func(*http.Request) any {
		own.RemoveX509Authority(signer.Swap(next).certificate)
		return "ok"
	})
	panic(http.ListenAndServe("127.0.0.1:7000", nil))
}
