// StackExchange.Redis, which extends and releases locks by transactions: dotnet stackexchange.dll HOST:PORT
using StackExchange.Redis;

using var connection = await ConnectionMultiplexer.ConnectAsync(args[0]);
var locks = connection.GetDatabase();
var (time, longer) = (TimeSpan.FromSeconds(30), TimeSpan.FromSeconds(60));

Expect(locks.LockTake("job", "mine", time), "a free lock is taken");
Expect(!locks.LockTake("job", "yours", time), "a taken lock is refused");
Expect(locks.LockQuery("job") == "mine", "the holder is known");
Expect(!locks.LockExtend("job", "yours", longer), "others cannot extend it");
Expect(locks.LockExtend("job", "mine", longer), "its holder extends it");
Expect(locks.KeyTimeToLive("job") > time, "it lasts longer");
Expect(!locks.LockRelease("job", "yours"), "others cannot release it");
Expect(locks.LockRelease("job", "mine"), "its holder releases it");
Expect(locks.LockQuery("job").IsNull, "it is free");

var transaction = locks.CreateTransaction();
transaction.AddCondition(Condition.KeyNotExists("job"));
var taken = transaction.StringSetAsync("job", "mine", time);
var remaining = transaction.KeyTimeToLiveAsync("job");
Expect(transaction.Execute() && await taken && await remaining > TimeSpan.Zero, "a transaction takes it");

var second = locks.CreateTransaction();
second.AddCondition(Condition.KeyNotExists("job"));
_ = second.StringSetAsync("job", "yours", time);
Expect(!second.Execute() && locks.LockQuery("job") == "mine", "a second one does not");
Expect(locks.LockRelease("job", "mine"), "it is released again");

var (inside, most, releases) = (0, 0, 0);
await Task.WhenAll(Enumerable.Range(0, 8).Select(async worker =>
{
    for (var turn = 0; turn < 5; turn++)
    {
        while (!await locks.LockTakeAsync("shared", worker, time))
        {
            await Task.Delay(5);
        }
        most = Math.Max(most, Interlocked.Increment(ref inside));
        await Task.Delay(1);
        Interlocked.Decrement(ref inside);
        Expect(await locks.LockReleaseAsync("shared", worker), "a worker releases its lock");
        Interlocked.Increment(ref releases);
    }
}));
Expect((most, releases) == (1, 40), $"one worker at a time: {most} of them, {releases} releases");

static void Expect(bool holds, string what)
{
    if (!holds)
    {
        throw new InvalidOperationException($"not true: {what}");
    }
}
