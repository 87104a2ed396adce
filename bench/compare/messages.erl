%% Erlang's side of `python3 bench/compare messages`, with the roles, loads and constants of messages.rs.
-module(messages).
-behaviour(gen_server).

-export([main/1]).
-export([init/1, handle_call/3, handle_cast/2]).

-define(CALLS, 16).
-define(CASTS, 1000).
-define(BYTES_LEN, 100000).
-define(REST_MS, 1500).

main(["local", Millis]) ->
    measure(start(), list_to_integer(Millis)),
    measure_local(start(), list_to_integer(Millis)),
    halt();
main(["server"]) ->
    register(adder, start()),
    io:put_chars("listening\n");
main(["client", Server, Millis]) ->
    measure(erpc:call(list_to_atom(Server), erlang, whereis, [adder]), list_to_integer(Millis)),
    halt();
main(["idle", Count]) ->
    print("bytes", bytes_of_each(list_to_integer(Count))),
    halt().

measure(Adder, Millis) ->
    print("calls-1", rate(Adder, 1, Millis, fun calls/1)),
    print("calls-64", rate(Adder, 64, Millis, fun calls/1)),
    print("casts", rate(Adder, 1, Millis, fun casts/1)).

measure_local(Adder, Millis) ->
    Relay = start(),
    Nested = fun(Target) -> gen_server:call(Relay, {relay, Target}) end,
    print("nested-calls", rate(Adder, 1, Millis, Nested)),
    Bytes = list_to_binary([Number rem 256 || Number <- lists:seq(1, ?BYTES_LEN)]),
    print("byte-calls", rate(Adder, 1, Millis, fun(Target) -> send_bytes(Target, Bytes) end)),

    Begun = erlang:monotonic_time(microsecond),
    Lives = send_until(none, fun live/1, Begun + 1000 * Millis, 0),
    print("lives", Lives * 1.0e6 / (erlang:monotonic_time(microsecond) - Begun)).

%% The others make a new value for each call too. Erlang would otherwise only pass a reference.
send_bytes(Adder, Bytes) ->
    gen_server:call(Adder, binary:copy(Bytes)),
    1.

live(none) ->
    Adder = start(),
    1 = gen_server:call(Adder, 1),
    ok = gen_server:stop(Adder),
    1.

print(Load, Figure) ->
    io:format("gen_server ~s ~f~n", [Load, Figure]).

%% Returns the messages a second. The actor must have counted as many as were sent.
rate(Adder, Senders, Millis, Burst) ->
    Before = gen_server:call(Adder, 0),
    Begun = erlang:monotonic_time(microsecond),
    Parent = self(),
    Send = fun() -> Parent ! {self(), send_until(Adder, Burst, Begun + 1000 * Millis, 0)} end,
    Pids = [spawn_link(Send) || _ <- lists:seq(1, Senders)],
    Sent = lists:sum([receive {Pid, Count} -> Count end || Pid <- Pids]),
    Elapsed = erlang:monotonic_time(microsecond) - Begun,

    case gen_server:call(Adder, 0) - Before of
        Sent -> Sent * 1.0e6 / Elapsed;
        Counted -> error({lost_or_repeated, #{sent => Sent, counted => Counted}})
    end.

send_until(Adder, Burst, End, Sent) ->
    case erlang:monotonic_time(microsecond) < End of
        true -> send_until(Adder, Burst, End, Sent + Burst(Adder));
        false -> Sent
    end.

calls(Adder) ->
    call(Adder, ?CALLS),
    ?CALLS.

casts(Adder) ->
    cast(Adder, ?CASTS),
    gen_server:call(Adder, 0),
    ?CASTS.

call(_, 0) ->
    ok;
call(Adder, Left) ->
    gen_server:call(Adder, 1),
    call(Adder, Left - 1).

cast(_, 0) ->
    ok;
cast(Adder, Left) ->
    gen_server:cast(Adder, 1),
    cast(Adder, Left - 1).

%% Only the second growth counts, because the first includes costs that occur once.
bytes_of_each(Count) ->
    First = resident_after_starting(Count),
    Second = resident_after_starting(Count),
    (Second - First) / Count.

resident_after_starting(Count) ->
    lists:foreach(fun(_) -> gen_server:call(start(), 1) end, lists:seq(1, Count)),
    garbage_collect(),
    timer:sleep(?REST_MS),

    {ok, Status} = file:read_file("/proc/self/status"),
    {match, [KiB]} = re:run(Status, "VmRSS:\\s*(\\d+)", [{capture, all_but_first, list}]),
    1024 * list_to_integer(KiB).

%% The actor. It adds a number, counts bytes as 1, and relays calls to another one.

start() ->
    {ok, Adder} = gen_server:start(?MODULE, 0, []),
    Adder.

init(Sum) ->
    {ok, Sum}.

handle_call({relay, Target}, _From, Sum) ->
    {reply, calls(Target), Sum};
handle_call(Bytes, _From, Sum) when byte_size(Bytes) =:= ?BYTES_LEN ->
    {reply, Sum + 1, Sum + 1};
handle_call(Amount, _From, Sum) ->
    {reply, Sum + Amount, Sum + Amount}.

handle_cast(Amount, Sum) ->
    {noreply, Sum + Amount}.
