// Control plane: etcd, API server, controller manager and scheduler.

package main

import (
	"context"
	"crypto/ecdsa"
	"crypto/elliptic"
	"crypto/rand"
	"crypto/x509"
	"crypto/x509/pkix"
	"math/big"
	"net"
	"net/url"
	"os"
	"strings"

	"github.com/spf13/pflag"
	"go.etcd.io/etcd/server/v3/embed"
	utilerrors "k8s.io/apimachinery/pkg/util/errors"
	"k8s.io/client-go/tools/clientcmd"
	"k8s.io/client-go/tools/clientcmd/api"
	"k8s.io/client-go/util/cert"
	"k8s.io/client-go/util/keyutil"
	cliflag "k8s.io/component-base/cli/flag"
	apiserver "k8s.io/kubernetes/cmd/kube-apiserver/app"
	apiserveroptions "k8s.io/kubernetes/cmd/kube-apiserver/app/options"
	manager "k8s.io/kubernetes/cmd/kube-controller-manager/app"
	manageroptions "k8s.io/kubernetes/cmd/kube-controller-manager/app/options"
	scheduler "k8s.io/kubernetes/cmd/kube-scheduler/app"
	scheduleroptions "k8s.io/kubernetes/cmd/kube-scheduler/app/options"
)

// credentials writes keys, certificates and the administrator's token into dir, unless they exist. The components would make RSA
// keys themselves, which takes seconds.
func credentials(dir string) {
	if exists(dir + "/tokens.csv") {
		return
	}
	authorityKey, key := must(ecdsa.GenerateKey(elliptic.P256(), rand.Reader)), must(ecdsa.GenerateKey(elliptic.P256(), rand.Reader))
	authority := must(cert.NewSelfSignedCACert(cert.Config{CommonName: "kube"}, authorityKey))
	first, _, _ := net.ParseCIDR(services)
	first[len(first)-1]++
	der := must(x509.CreateCertificate(rand.Reader, &x509.Certificate{
		SerialNumber: big.NewInt(1),
		Subject:      pkix.Name{CommonName: "node"},
		DNSNames:     []string{"localhost", "node", "kubernetes", "kubernetes.default", "kubernetes.default.svc", "kubernetes.default.svc.cluster.local"},
		IPAddresses:  []net.IP{net.IPv4(127, 0, 0, 1), net.ParseIP(address), first},
		NotBefore:    authority.NotBefore,
		NotAfter:     authority.NotAfter,
		KeyUsage:     x509.KeyUsageDigitalSignature,
		ExtKeyUsage:  []x509.ExtKeyUsage{x509.ExtKeyUsageServerAuth},
	}, authority, key.Public(), authorityKey))
	check(os.WriteFile(dir+"/ca.crt", must(cert.EncodeCertificates(authority)), 0o644))
	check(os.WriteFile(dir+"/tls.crt", must(cert.EncodeCertificates(must(x509.ParseCertificate(der)))), 0o644))
	check(os.WriteFile(dir+"/tls.key", must(keyutil.MarshalPrivateKeyToPEM(key)), 0o600))
	check(os.WriteFile(dir+"/serviceaccount.key", must(keyutil.MakeEllipticPrivateKeyPEM()), 0o600))
	check(os.WriteFile(dir+"/tokens.csv", []byte(rand.Text()+",admin,admin,system:masters\n"), 0o600))
}

// kubeconfig writes the administrator's credentials from dir to path, and returns path.
func kubeconfig(dir, path, server string) string {
	token, _, _ := strings.Cut(string(must(os.ReadFile(dir+"/tokens.csv"))), ",")
	config := api.NewConfig()
	config.Clusters["test"] = &api.Cluster{Server: "https://" + server, CertificateAuthorityData: must(os.ReadFile(dir + "/ca.crt"))}
	config.AuthInfos["admin"] = &api.AuthInfo{Token: token}
	config.Contexts["test"] = &api.Context{Cluster: "test", AuthInfo: "admin"}
	config.CurrentContext = "test"
	check(clientcmd.WriteToFile(*config, path+".new"))
	check(os.Rename(path+".new", path))
	return path
}

// startEtcd returns the address of etcd.
func startEtcd(dir string) string {
	config := embed.NewConfig()
	config.Dir = dir + "/etcd"
	config.LogLevel = "error"
	config.UnsafeNoFsync = true
	config.TickMs, config.ElectionMs = 10, 50 // by default the first election takes a second
	any := []url.URL{{Scheme: "http", Host: "127.0.0.1:0"}}
	config.ListenClientUrls, config.AdvertiseClientUrls = any, any
	config.ListenPeerUrls, config.AdvertisePeerUrls = any, any
	config.InitialCluster = config.InitialClusterFromName(config.Name)
	store := must(embed.StartEtcd(config))
	<-store.Server.ReadyNotify()
	return store.Clients[0].Addr().String()
}

// The commands of the components cannot be used, because each would set up signal handling, and the second attempt panics.

func startServer(ctx context.Context, dir string, listener net.Listener, flags ...string) {
	server := apiserveroptions.NewServerRunOptions()
	server.SecureServing.Listener = listener
	parse(server.Flags(), append(flags,
		"--etcd-servers=http://"+startEtcd(dir),
		"--tls-cert-file="+dir+"/tls.crt",
		"--tls-private-key-file="+dir+"/tls.key",
		"--kubelet-certificate-authority="+dir+"/ca.crt",
		"--advertise-address="+address,
		"--authorization-mode=RBAC",
		"--allow-privileged",
		"--kubelet-preferred-address-types=InternalIP", // the node's name is not in DNS
		"--token-auth-file="+dir+"/tokens.csv",
		"--service-account-issuer=https://kubernetes.default.svc.cluster.local",
		"--service-account-signing-key-file="+dir+"/serviceaccount.key",
		"--service-account-key-file="+dir+"/serviceaccount.key")...)
	check(server.GenericServerRunOptions.ComponentGlobalsRegistry.Set())
	complete := must(server.Complete(ctx))
	check(utilerrors.NewAggregate(complete.Validate()))
	run(ctx, "apiserver", func() error { return apiserver.Run(ctx, complete) })
}

func startManager(ctx context.Context, dir, config string, flags ...string) {
	options := must(manageroptions.NewKubeControllerManagerOptions())
	all, disabled, aliases := manager.KnownControllers(), manager.ControllersDisabledByDefault(), manager.ControllerAliases()
	parse(options.Flags(all, disabled, aliases), append(flags,
		"--kubeconfig="+config,
		"--leader-elect=false",
		"--secure-port=0",
		"--kube-api-qps=1000", "--kube-api-burst=1000",
		"--root-ca-file="+dir+"/ca.crt",
		"--flex-volume-plugin-dir="+dir+"/flexvolume",
		"--service-account-private-key-file="+dir+"/serviceaccount.key")...)
	complete := must(options.Config(ctx, all, disabled, aliases)).Complete()
	run(ctx, "controller-manager", func() error { return manager.Run(ctx, complete) })
}

func startScheduler(ctx context.Context, config string) {
	options := scheduleroptions.NewOptions()
	parse(*options.Flags, "--kubeconfig="+config, "--leader-elect=false", "--secure-port=0", "--kube-api-qps=1000", "--kube-api-burst=1000")
	complete, scheduling, err := scheduler.Setup(ctx, options)
	check(err)
	run(ctx, "scheduler", func() error { return scheduler.Run(ctx, complete, scheduling) })
}

func parse(sets cliflag.NamedFlagSets, args ...string) {
	flags := pflag.NewFlagSet("", pflag.ExitOnError)
	for _, set := range sets.FlagSets {
		flags.AddFlagSet(set)
	}
	check(flags.Parse(args))
}
