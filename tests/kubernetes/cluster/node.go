// Cluster with one node: containerd, kubelet, kube-proxy and CoreDNS beside the control plane.
//
// The cluster has network and mount namespaces of its own, and no route leads out of them. However it ends, only its folder and, after
// SIGKILL, empty cgroups are left. The API server also accepts connections on a loopback port of the machine.

package main

import (
	"context"
	"fmt"
	"net"
	"os"
	"os/exec"
	"path/filepath"
	"runtime"
	"runtime/debug"
	"slices"
	"strconv"
	"sync"
	"syscall"
	"time"

	"github.com/coredns/caddy"
	"github.com/coredns/coredns/core/dnsserver"
	_ "github.com/coredns/coredns/plugin/bind"
	_ "github.com/coredns/coredns/plugin/errors"
	_ "github.com/coredns/coredns/plugin/kubernetes"
	"github.com/spf13/pflag"
	"github.com/vishvananda/netlink"
	"golang.org/x/sys/unix"
	corev1 "k8s.io/api/core/v1"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	utilfeature "k8s.io/apiserver/pkg/util/feature"
	"k8s.io/klog/v2"
	proxy "k8s.io/kubernetes/cmd/kube-proxy/app"
	kubelet "k8s.io/kubernetes/cmd/kubelet/app"
	kubeletoptions "k8s.io/kubernetes/cmd/kubelet/app/options"
)

const (
	address  = "10.99.0.1" // of the node, on its loopback interface
	pods     = "10.244.0.0/16"
	services = "10.0.0.0/16"
	state    = "/run/kube" // in memory
)

// runNode writes these files into dir: pid, kubeconfig, kubeconfig-inner (for clients in the cluster's network), containerd.log, and
// the logs of containers in pods/.
func runNode(dir string, images []string) {
	if os.Getenv("KUBE_LISTENER") == "" {
		enterNamespaces(dir)
	}
	debug.SetGCPercent(400) // during the start
	ctx := untilStopped()
	check(os.WriteFile(dir+"/pid", []byte(strconv.Itoa(os.Getpid())), 0o644))
	cgroup := "kube-" + strconv.Itoa(os.Getpid())
	prepareMounts()
	prepareNetwork()
	containers := startContainerd(dir, images)
	cleanUp = sync.OnceFunc(func() {
		containers.Process.Kill()
		containers.Wait()
		removeCgroups(cgroup)
	})

	listener := mergedListener{must(net.Listen("tcp", address+":6443")), make(chan net.Conn)}
	inherited := os.NewFile(uintptr(must(strconv.Atoi(os.Getenv("KUBE_LISTENER")))), "listener")
	outside := must(net.FileListener(inherited))
	inherited.Close()
	go listener.take(listener.Listener)
	go listener.take(outside)
	credentials(state)
	inner := kubeconfig(state, dir+"/kubeconfig-inner", address+":6443")

	startServer(ctx, state, listener, "--service-cluster-ip-range="+services)
	client := connect(inner)
	wait(ctx, answers(ctx, client, "/version"))
	wait(ctx, func() bool { return exists(state + "/containerd.sock") })
	startKubelet(ctx, dir, inner, cgroup)
	startScheduler(ctx, inner)
	startProxy(ctx, inner)
	wait(ctx, answers(ctx, client, "/healthz")) // the manager would wait for this in steps of a second
	mark("API server healthy")
	startManager(ctx, state, inner)
	startDNS(inner)
	startVolumes(ctx, client)
	wait(ctx, func() bool {
		node, err := client.CoreV1().Nodes().Get(ctx, "node", metav1.GetOptions{})
		return err == nil && len(node.Spec.Taints) == 0 && slices.ContainsFunc(node.Status.Conditions, func(condition corev1.NodeCondition) bool {
			return condition.Type == corev1.NodeReady && condition.Status == corev1.ConditionTrue
		})
	})
	wait(ctx, func() bool {
		_, err := client.CoreV1().ServiceAccounts("default").Get(ctx, "default", metav1.GetOptions{})
		return err == nil
	})
	wait(ctx, func() bool { return exists(state + "/images") })
	mark("ready")
	debug.SetGCPercent(100)
	fmt.Println(kubeconfig(state, dir+"/kubeconfig", outside.Addr().String()))
	<-ctx.Done()
	exit(0)
}

// enterNamespaces starts this program again in namespaces of its own, with a listener on the machine's loopback interface.
func enterNamespaces(dir string) {
	check(os.MkdirAll(dir, 0o700))
	listener := must(must(net.Listen("tcp", "127.0.0.1:0")).(*net.TCPListener).File())
	must(unix.FcntlInt(listener.Fd(), unix.F_SETFD, 0))
	runtime.LockOSThread()
	check(unix.Unshare(unix.CLONE_NEWNS | unix.CLONE_NEWNET))
	check(syscall.Exec(must(os.Executable()), os.Args, append(os.Environ(), fmt.Sprint("KUBE_LISTENER=", listener.Fd()))))
}

// prepareMounts keeps in memory what components and pods write to the usual folders of a node.
func prepareMounts() {
	check(unix.Mount("", "/", "", unix.MS_REC|unix.MS_SLAVE, ""))
	check(unix.Mount("", "/", "", unix.MS_REC|unix.MS_SHARED, ""))
	for _, path := range []string{"/run", "/var/log"} {
		check(unix.Mount("kube", path, "tmpfs", 0, "mode=755"))
	}
	for _, path := range []string{"/etc", "/opt", "/var/lib"} {
		upper, work := state+"/upper"+path, state+"/work"+path
		check(os.MkdirAll(upper, 0o755))
		check(os.MkdirAll(work, 0o755))
		check(unix.Mount("kube", path, "overlay", 0, "lowerdir="+path+",upperdir="+upper+",workdir="+work))
	}
	for _, path := range []string{"/etc/cni/net.d", "/opt/cni/bin", "/run/netns"} {
		check(os.MkdirAll(path, 0o755))
		check(unix.Mount("kube", path, "tmpfs", 0, "mode=755"))
	}
	check(os.WriteFile(state+"/resolv.conf", nil, 0o644))
}

func prepareNetwork() {
	loopback := must(netlink.LinkByName("lo"))
	check(netlink.AddrAdd(loopback, must(netlink.ParseAddr(address+"/32"))))
	check(netlink.LinkSetUp(loopback))
	// Without a default route, the node needs this one to reach services, such as webhooks.
	_, network, _ := net.ParseCIDR(services)
	check(netlink.RouteAdd(&netlink.Route{LinkIndex: loopback.Attrs().Index, Dst: network, Src: net.ParseIP(address)}))
	check(os.WriteFile("/proc/sys/net/ipv4/ip_forward", []byte("1"), 0))
	for _, plugin := range []string{"loopback", "ptp", "host-local", "portmap"} {
		check(os.Symlink(must(exec.LookPath(plugin)), "/opt/cni/bin/"+plugin))
	}
	check(os.WriteFile("/etc/cni/net.d/10-pods.conflist", []byte(`{"cniVersion": "1.0.0", "name": "pods", "plugins": [
		{"type": "ptp", "ipam": {"type": "host-local", "dataDir": "`+state+`/ipam", "ranges": [[{"subnet": "`+pods+`"}]], "routes": [{"dst": "0.0.0.0/0"}]}},
		{"type": "portmap", "capabilities": {"portMappings": true}}]}`), 0o644))
}

// startContainerd runs containerd in a process namespace of its own, so that all containers end with its first process.
func startContainerd(dir string, images []string) *exec.Cmd {
	// Without CAP_SYS_RESOURCE, no sandbox starts unless restrict_oom_score_adj is set.
	check(os.WriteFile(state+"/containerd.toml", []byte(`version = 2
root = "`+state+`/containerd"
state = "`+state+`/containerd.state"
disabled_plugins = ["io.containerd.snapshotter.v1.btrfs", "io.containerd.snapshotter.v1.zfs", "io.containerd.snapshotter.v1.aufs", "io.containerd.snapshotter.v1.devmapper", "io.containerd.internal.v1.restart", "io.containerd.tracing.processor.v1.otlp", "io.containerd.internal.v1.tracing"]
[grpc]
address = "`+state+`/containerd.sock"
[plugins."io.containerd.internal.v1.opt"]
path = "`+state+`/opt"
[plugins."io.containerd.grpc.v1.cri"]
sandbox_image = "localhost/pause:test"
enable_unprivileged_ports = true
restrict_oom_score_adj = true
[plugins."io.containerd.grpc.v1.cri".cni]
bin_dir = "/opt/cni/bin"
conf_dir = "/etc/cni/net.d"
`), 0o644))
	for _, image := range images {
		must(os.Stat(image))
	}
	cmd := exec.Command("sh", append([]string{"-c", `
mount --make-rslave / && mount --make-rshared / && mount -t proc proc /proc || exit
containerd -c ` + state + `/containerd.toml &
for image; do
    until ctr -a ` + state + `/containerd.sock -n k8s.io images import --digests=false "$image"; do sleep 0.2; done
done
touch ` + state + `/images
wait`, "containerd"}, images...)...)
	cmd.Stdout = must(os.Create(filepath.Join(dir, "containerd.log")))
	cmd.Stderr = cmd.Stdout
	cmd.SysProcAttr = &syscall.SysProcAttr{Cloneflags: unix.CLONE_NEWPID | unix.CLONE_NEWNS, Pdeathsig: syscall.SIGKILL}
	runtime.LockOSThread() // Pdeathsig is sent when the starting thread ends
	check(cmd.Start())
	return cmd
}

func startKubelet(ctx context.Context, dir, config, cgroup string) {
	for _, top := range hierarchies() {
		check(os.MkdirAll(filepath.Join(top, cgroup), 0o755))
	}
	server := must(kubeletoptions.NewKubeletServer())
	server.KubeConfig = config
	server.HostnameOverride = "node"
	server.NodeIP = address
	server.NodeLabels = map[string]string{corev1.LabelTopologyRegion: "region-a", corev1.LabelTopologyZone: "zone-a"}
	server.RootDirectory = state + "/kubelet"
	server.TLSCertFile, server.TLSPrivateKeyFile = state+"/tls.crt", state+"/tls.key"
	server.VolumePluginDir = state + "/kubelet/plugins"
	server.PodLogsDir = filepath.Join(dir, "pods")
	server.ContainerRuntimeEndpoint = "unix://" + state + "/containerd.sock"
	server.CgroupRoot = "/" + cgroup
	server.FailCgroupV1 = false
	server.FailSwapOn = false
	server.ResolverConfig = state + "/resolv.conf"
	server.ClusterDomain = "cluster.local"
	server.ClusterDNS = []string{address}
	server.EvictionHard = nil
	server.ImageGCHighThresholdPercent = 100
	server.KubeAPIQPS, server.KubeAPIBurst = 1000, 1000
	server.ReadOnlyPort = 0
	server.SyncFrequency.Duration = 10 * time.Second
	server.CrashLoopBackOff.MaxContainerRestartPeriod = &metav1.Duration{Duration: 2 * time.Second}
	run(ctx, "kubelet", func() error {
		return kubelet.Run(ctx, server, must(kubelet.UnsecuredDependencies(ctx, server, utilfeature.DefaultFeatureGate)), utilfeature.DefaultFeatureGate)
	})
}

func startProxy(ctx context.Context, config string) {
	options := proxy.NewOptions()
	flags := pflag.NewFlagSet("", pflag.ExitOnError)
	options.AddFlags(flags)
	check(flags.Parse([]string{
		"--kubeconfig=" + config,
		"--hostname-override=node",
		"--proxy-mode=iptables",
		"--cluster-cidr=" + pods,
		"--conntrack-max-per-core=0", "--conntrack-tcp-timeout-established=0", "--conntrack-tcp-timeout-close-wait=0",
		"--iptables-min-sync-period=50ms",
	}))
	check(options.Complete(flags))
	check(options.Validate())
	run(ctx, "proxy", func() error { return options.Run(ctx) })
}

func startDNS(config string) {
	dnsserver.Directives = []string{"bind", "errors", "kubernetes"}
	dnsserver.Quiet = true
	must(caddy.Start(caddy.CaddyfileInput{Filepath: "Corefile", ServerTypeName: "dns", Contents: []byte(`. {
		bind ` + address + `
		errors
		kubernetes cluster.local in-addr.arpa {
			kubeconfig ` + config + ` test
			ttl 1
		}
	}`)}))
	klog.ClearLogger() // CoreDNS has replaced it
}

// mergedListener accepts the connections of several listeners.
type mergedListener struct {
	net.Listener
	conns chan net.Conn
}

func (l mergedListener) Accept() (net.Conn, error) { return <-l.conns, nil }

func (l mergedListener) take(from net.Listener) {
	for {
		conn, err := from.Accept()
		if err != nil {
			return
		}
		l.conns <- conn
	}
}

// hierarchies returns the one hierarchy of cgroup v2, or those of v1.
func hierarchies() []string {
	if exists("/sys/fs/cgroup/cgroup.procs") {
		return []string{"/sys/fs/cgroup"}
	}
	all, _ := filepath.Glob("/sys/fs/cgroup/*")
	return all
}

func removeCgroups(cgroup string) {
	for range 100 {
		left := false
		for _, top := range hierarchies() {
			var all []string
			filepath.WalkDir(filepath.Join(top, cgroup), func(path string, entry os.DirEntry, err error) error {
				if err == nil && entry.IsDir() {
					all = append(all, path)
				}
				return nil
			})
			for _, path := range slices.Backward(all) {
				left = unix.Rmdir(path) != nil || left
			}
		}
		if !left {
			return
		}
		time.Sleep(20 * time.Millisecond)
	}
}
