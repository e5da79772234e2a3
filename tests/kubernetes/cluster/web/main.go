// Application for tests in pods. `web pause` only waits for SIGTERM, as the first container of every pod.
//
// On the ports in PORT (8080; several are separated by commas), with HTTP/1.1 and HTTP/2 without TLS:
//
//	/status/CODE          answers with that status
//	/call?url=URL         relays the request's headers to URL, and answers with the result as JSON
//	any other path        answers with NAME, VERSION, the pod and the request as JSON; ?delay=100ms delays the answer
//
// On CONTROL_PORT (9999) of the pod's loopback interface, which no sidecar captures:
//
//	/call?url=URL                           as above; `host=NAME` sets the Host header
//	/load?url=URL&rate=N&seconds=N          sends paced requests, and reports on them as JSON when the time is over
//	/stop                                   ends all running loads early
//	/resolve?name=NAME                      answers with the addresses of a name as JSON
//
// After SIGTERM it serves for SHUTDOWN_DELAY (1s), while clients learn that the pod ends, and then finishes open requests.
package main

import (
	"cmp"
	"context"
	"encoding/json"
	"fmt"
	"io"
	"log"
	"net"
	"net/http"
	"os"
	"os/signal"
	"strconv"
	"strings"
	"sync"
	"sync/atomic"
	"syscall"
	"time"
)

// Limits of a load.
const (
	maxRate        = 5000
	maxSeconds     = 600
	maxConcurrency = 256
)

type echo struct {
	Name    string            `json:"name"`
	Version string            `json:"version"`
	Pod     string            `json:"pod"`
	Host    string            `json:"host"`
	Path    string            `json:"path"`
	Headers map[string]string `json:"headers"`
}

// reply has status 0 and the error as its body if there was no response.
type reply struct {
	Status  int               `json:"status"`
	Headers map[string]string `json:"headers"`
	Body    string            `json:"body"`
}

type report struct {
	Sent     int            `json:"sent"`
	Failed   int            `json:"failed"`
	Errors   map[string]int `json:"errors"`
	Versions map[string]int `json:"versions"`
	Pods     map[string]int `json:"pods"`
}

// stops counts the calls of /stop.
var stops atomic.Int64

func main() {
	stopped, _ := signal.NotifyContext(context.Background(), os.Interrupt, syscall.SIGTERM)
	if len(os.Args) == 2 && os.Args[1] == "pause" {
		<-stopped.Done()
		return
	}
	delay, err := time.ParseDuration(cmp.Or(os.Getenv("SHUTDOWN_DELAY"), "1s"))
	if err != nil {
		log.Fatal(err)
	}
	control := http.NewServeMux()
	control.HandleFunc("/call", call)
	control.HandleFunc("/load", load)
	control.HandleFunc("/stop", func(http.ResponseWriter, *http.Request) { stops.Add(1) })
	control.HandleFunc("/resolve", func(w http.ResponseWriter, r *http.Request) {
		addresses, _ := net.DefaultResolver.LookupHost(r.Context(), r.FormValue("name"))
		answer(w, append([]string{}, addresses...))
	})
	serve("127.0.0.1:"+cmp.Or(os.Getenv("CONTROL_PORT"), "9999"), control)

	public := http.NewServeMux()
	public.HandleFunc("/", describe)
	public.HandleFunc("/call", call)
	public.HandleFunc("/status/{code}", func(w http.ResponseWriter, r *http.Request) {
		code, _ := strconv.Atoi(r.PathValue("code"))
		w.WriteHeader(min(max(code, 200), 599))
	})
	var servers []*http.Server
	for port := range strings.SplitSeq(cmp.Or(os.Getenv("PORT"), "8080"), ",") {
		servers = append(servers, serve(":"+port, public))
	}
	<-stopped.Done()
	time.Sleep(delay)
	for _, server := range servers {
		server.Shutdown(context.Background())
	}
}

func serve(address string, handler http.Handler) *http.Server {
	listener, err := net.Listen("tcp", address)
	if err != nil {
		log.Fatal(err)
	}
	server := &http.Server{Handler: handler, Protocols: new(http.Protocols)}
	server.Protocols.SetHTTP1(true)
	server.Protocols.SetUnencryptedHTTP2(true)
	go server.Serve(listener)
	log.Println("listening on", address)
	return server
}

func describe(w http.ResponseWriter, r *http.Request) {
	delay, _ := time.ParseDuration(r.URL.Query().Get("delay"))
	time.Sleep(min(delay, time.Minute))
	pod, _ := os.Hostname()
	answer(w, echo{os.Getenv("NAME"), os.Getenv("VERSION"), pod, r.Host, r.URL.Path, flatten(r.Header)})
}

func call(w http.ResponseWriter, r *http.Request) {
	answer(w, get(&http.Transport{DisableKeepAlives: true}, r))
}

// get requests the URL that the query of r names, with the headers of r.
func get(transport *http.Transport, r *http.Request) reply {
	failed := func(err error) reply { return reply{0, map[string]string{}, err.Error()} }
	ctx, cancel := context.WithTimeout(r.Context(), 10*time.Second)
	defer cancel()
	query := r.URL.Query()
	request, err := http.NewRequestWithContext(ctx, "GET", query.Get("url"), nil)
	if err != nil {
		return failed(err)
	}
	request.Header = r.Header.Clone()
	request.Host = cmp.Or(query.Get("host"), request.Host)
	response, err := transport.RoundTrip(request)
	if err != nil {
		return failed(err)
	}
	defer response.Body.Close()
	body, err := io.ReadAll(io.LimitReader(response.Body, 16<<20))
	if err != nil {
		return failed(err)
	}
	return reply{response.StatusCode, flatten(response.Header), string(body)}
}

func load(w http.ResponseWriter, r *http.Request) {
	rate, _ := strconv.Atoi(r.FormValue("rate"))
	seconds, _ := strconv.Atoi(r.FormValue("seconds"))
	if rate < 1 || rate > maxRate || seconds < 1 || seconds > maxSeconds {
		http.Error(w, fmt.Sprintf("rate must be from 1 to %d, and seconds from 1 to %d", maxRate, maxSeconds), http.StatusBadRequest)
		return
	}
	transport := &http.Transport{MaxIdleConnsPerHost: maxConcurrency}
	defer transport.CloseIdleConnections()
	result := report{Errors: map[string]int{}, Versions: map[string]int{}, Pods: map[string]int{}}
	var lock sync.Mutex
	var running sync.WaitGroup
	slots := make(chan struct{}, maxConcurrency)
	begin, stopsBefore := time.Now(), stops.Load()
	end := begin.Add(time.Duration(seconds) * time.Second)
	for sent := 0; sent < rate*seconds && time.Now().Before(end) && stops.Load() == stopsBefore && r.Context().Err() == nil; sent++ {
		time.Sleep(time.Until(begin.Add(time.Duration(sent) * time.Second / time.Duration(rate))))
		slots <- struct{}{}
		running.Go(func() {
			reply := get(transport, r)
			<-slots
			lock.Lock()
			defer lock.Unlock()
			result.count(reply)
		})
	}
	running.Wait()
	answer(w, result)
}

func (result *report) count(reply reply) {
	result.Sent++
	if reply.Status != http.StatusOK {
		result.Failed++
		if kind := fmt.Sprintf("%d %.200s", reply.Status, reply.Body); len(result.Errors) < 20 || result.Errors[kind] > 0 {
			result.Errors[kind]++
		}
		return
	}
	var from echo
	if json.Unmarshal([]byte(reply.Body), &from) == nil {
		result.Versions[from.Version]++
		result.Pods[from.Pod]++
	}
}

func flatten(headers http.Header) map[string]string {
	flat := map[string]string{}
	for name, values := range headers {
		flat[strings.ToLower(name)] = strings.Join(values, ",")
	}
	return flat
}

func answer(w http.ResponseWriter, value any) {
	w.Header().Set("Content-Type", "application/json")
	json.NewEncoder(w).Encode(value)
}
