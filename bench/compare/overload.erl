%% Erlang's side of `python3 bench/compare overload`, with the constants and the output of overload.rs.
-module(overload).
-behaviour(gen_server).

-export([main/1]).
-export([init/1, handle_call/3, handle_cast/2]).

-define(WORK_MS, 10).
-define(DEADLINE_MS, 1000).
-define(QUIET_LOAD, 0.5).
-define(TRIAL_CALLS, 50).

main([Load, Seconds]) ->
    {ok, Busy} = gen_server:start(?MODULE, [], []),
    {ok, Quiet} = gen_server:start(?MODULE, [], []),

    Trials = [timer:tc(fun() -> answered = call(Quiet) end) || _ <- lists:seq(1, ?TRIAL_CALLS)],
    {Median, _} = lists:nth(?TRIAL_CALLS div 2 + 1, lists:sort(Trials)),
    Capacity = 1.0e6 / Median,

    BusyCalls = arrive(busy, Busy, Capacity * list_to_float(Load), list_to_integer(Seconds)),
    QuietCalls = arrive(quiet, Quiet, Capacity * ?QUIET_LOAD, list_to_integer(Seconds)),
    Calls = [receive {ended, Call} -> Call end || _ <- lists:seq(1, BusyCalls + QuietCalls)],
    io:format("~f~n~s", [Capacity, [io_lib:format("~s ~f ~f ~s~n", Call) || Call <- Calls]]),
    halt().

%% Starts calls at even intervals, whether or not replies come. Returns their number at once.
arrive(Name, Server, Rate, Seconds) ->
    Main = self(),
    Count = ceil(Rate * Seconds),
    Begun = seconds(),
    spawn_link(fun() -> [begin_call(Main, Name, Server, Begun, N / Rate) || N <- lists:seq(0, Count - 1)] end),
    Count.

begin_call(Main, Name, Server, Begun, Start) ->
    timer:sleep(max(0, ceil((Begun + Start - seconds()) * 1000))),
    spawn_link(fun() ->
        Outcome = call(Server),
        Main ! {ended, [Name, Start, seconds() - Begun - Start, Outcome]}
    end).

call(Server) ->
    try
        gen_server:call(Server, work, ?DEADLINE_MS)
    catch
        exit:{timeout, _} -> late
    end.

seconds() ->
    erlang:monotonic_time(microsecond) / 1.0e6.

init([]) ->
    {ok, none}.

handle_call(work, _From, State) ->
    timer:sleep(?WORK_MS),
    {reply, answered, State}.

handle_cast(_, State) ->
    {noreply, State}.
