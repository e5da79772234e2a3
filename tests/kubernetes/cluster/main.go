// Kubernetes for tests, in one process:
//
//	kube node DIR [IMAGE.tar ...]        a cluster with one node, beside containerd; needs root
//	kube api DIR PORT [CONTROLLER ...]   etcd and the API server on a loopback port, with their data in DIR
//	kube exec KUBECONFIG NAMESPACE POD CONTAINER COMMAND ...
//
// The first two write DIR/kubeconfig and print its path when they are ready. They end with SIGTERM, or when their standard input is a
// pipe that closes.
package main

import (
	"context"
	"errors"
	"fmt"
	"io"
	"log"
	"net"
	"os"
	"os/signal"
	"path/filepath"
	"strings"
	"syscall"
	"time"

	corev1 "k8s.io/api/core/v1"
	"k8s.io/client-go/kubernetes"
	"k8s.io/client-go/kubernetes/scheme"
	"k8s.io/client-go/tools/clientcmd"
	"k8s.io/client-go/tools/remotecommand"
	utilexec "k8s.io/client-go/util/exec"
)

var start = time.Now()

func main() {
	args := os.Args[1:]
	switch {
	case len(args) >= 2 && args[0] == "node":
		runNode(must(filepath.Abs(args[1])), args[2:])
	case len(args) >= 3 && args[0] == "api":
		runAPI(must(filepath.Abs(args[1])), args[2], args[3:])
	case len(args) >= 6 && args[0] == "exec":
		runExec(args[1], args[2], args[3], args[4], args[5:])
	default:
		fmt.Fprintln(os.Stderr, "usage: kube node DIR [IMAGE.tar ...] | api DIR PORT [CONTROLLER ...] | exec KUBECONFIG NAMESPACE POD CONTAINER COMMAND ...")
		os.Exit(64)
	}
}

// runAPI serves the API without a node. Keys and the token stay in dir and the objects in dir/etcd, so a restart continues with them.
func runAPI(dir, port string, controllers []string) {
	ctx := untilStopped()
	check(os.MkdirAll(dir, 0o700))
	listener := must(net.Listen("tcp", "127.0.0.1:"+port))
	credentials(dir)
	// No controller creates service accounts here, so pods are admitted without one.
	startServer(ctx, dir, listener,
		"--service-cluster-ip-range="+services+",fd00:10::/112",
		"--endpoint-reconciler-type=none",
		"--disable-admission-plugins=ServiceAccount")
	config := kubeconfig(dir, filepath.Join(dir, "kubeconfig"), listener.Addr().String())
	wait(ctx, answers(ctx, connect(config), "/readyz"))
	if len(controllers) > 0 {
		startManager(ctx, dir, config, "--controllers="+strings.Join(controllers, ","))
	}
	mark("ready")
	fmt.Println(config)
	<-ctx.Done()
}

// runExec runs a command in a container, and exits with its code.
func runExec(config, namespace, pod, container string, command []string) {
	options := corev1.PodExecOptions{Container: container, Command: command, Stdout: true, Stderr: true}
	request := connect(config).CoreV1().RESTClient().Post().Namespace(namespace).Resource("pods").Name(pod).SubResource("exec")
	url := request.VersionedParams(&options, scheme.ParameterCodec).URL()
	executor := must(remotecommand.NewSPDYExecutor(must(clientcmd.BuildConfigFromFlags("", config)), "POST", url))
	err := executor.StreamWithContext(context.Background(), remotecommand.StreamOptions{Stdout: os.Stdout, Stderr: os.Stderr})
	var exit utilexec.ExitError
	if errors.As(err, &exit) {
		os.Exit(exit.ExitStatus())
	}
	check(err)
}

// untilStopped returns a context that ends with a signal, or with the process that holds the other end of the standard input.
func untilStopped() context.Context {
	ctx, stop := signal.NotifyContext(context.Background(), os.Interrupt, syscall.SIGTERM, syscall.SIGHUP)
	if input, err := os.Stdin.Stat(); err == nil && input.Mode()&os.ModeNamedPipe != 0 {
		go func() {
			io.Copy(io.Discard, os.Stdin)
			stop()
		}()
	}
	return ctx
}

func connect(config string) *kubernetes.Clientset {
	access := must(clientcmd.BuildConfigFromFlags("", config))
	access.QPS = -1
	return must(kubernetes.NewForConfig(access))
}

func answers(ctx context.Context, client *kubernetes.Clientset, path string) func() bool {
	return func() bool { return client.Discovery().RESTClient().Get().AbsPath(path).Do(ctx).Error() == nil }
}

// run runs a component. The program fails if it ends before ctx.
func run(ctx context.Context, name string, component func() error) {
	go func() {
		if err := component(); ctx.Err() == nil {
			log.Printf("%s: %v", name, err)
			exit(1)
		}
	}()
}

// wait polls a condition. The program exits if ctx ends before.
func wait(ctx context.Context, until func() bool) {
	for !until() {
		if ctx.Err() != nil {
			exit(1)
		}
		time.Sleep(50 * time.Millisecond)
	}
}

// cleanUp removes what would outlive the process.
var cleanUp = func() {}

func exit(code int) {
	cleanUp()
	os.Exit(code)
}

func exists(path string) bool {
	_, err := os.Stat(path)
	return err == nil
}

func mark(event string) {
	var used syscall.Rusage
	syscall.Getrusage(syscall.RUSAGE_SELF, &used)
	log.Printf("%s after %d ms, %d ms of CPU", event, time.Since(start).Milliseconds(), (used.Utime.Nano()+used.Stime.Nano())/1e6)
}

func must[T any](value T, err error) T {
	if err != nil {
		log.Output(2, err.Error())
		exit(1)
	}
	return value
}

func check(err error) {
	if err != nil {
		log.Output(2, err.Error())
		exit(1)
	}
}
