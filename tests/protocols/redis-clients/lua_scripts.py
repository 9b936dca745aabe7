"""Generates Lua scripts: mostly in the part of Lua that the Redis port supports, and sometimes beyond it.

Most expressions have the type that their place needs, so that most scripts run to their end. The scripts avoid what
docs/reference/redis.md lists as different, such as the words of a command's error.
"""

import random
from collections.abc import Callable

from beside_redis import TTL_STEP_SECONDS

KEYS = ["one", "two", "three"]
ARGUMENTS = ["mine", "12", str(TTL_STEP_SECONDS * 1000), "", "ff"]

KINDS = ["number", "text", "list", "any"]
NUMBERS = "0 1 1 2 2 3 4 7 10 16 255 -1 -3 0.5 2.5 0.1 .25 3. 1e2 1e-5 2E+1 1e100 0x10 0XfF 0xe 007".split()
NUMERALS = ["10", "-7", "+3", " 5 ", "1.5", "1e2", ".5", "5.", "0x1F", "-0x10", r"\t8\n", r"\v9\f", r"4\0x", "1e999"]
NEARLY_NUMERALS = ["", " ", "1 2", "1e", "0x", "0x+1", "--1", "+-1", "1,5", "1_0", "z", "Zz", "12a", ".", "\u00a05"]
TEXTS = [
    *["mine", "yours", "a", "B", "ab", "ok", "err", "é", "BUSY now", "-BUSY now", "-", " x", "a--b", "]]"],
    *[r"a\nb", r"x \r\ny\n", r"\a\b\f\v\t", r"\\", r"\"", r"\'", r"\65\0661", r"a\0b c", r"\255", "-inf", "Infinity"],
]
SEPARATORS = [
    *["\n", "\n", "\n", " ", "; ", ";\n", "\r\n", "\t\v\f", " -- return 1\n", " --\r", " --[ return 2\n"],
    *[" --[[ \n return 3 ]] ", " --[==[ ]] \n return 4 --]==]\n", " --[=[ ]=] ", " --[=x\n", " ---[[\n"],
]
# Redis runs these, and Palisade need not.
UNSUPPORTED_EXPRESSIONS = [
    *["2 ^ 3", "math.floor(2.5)", "string.len('a')", "('a'):upper()", "('a').len", "[[long]]", "select('#', 1)"],
    *["{a = 1}", "{[1] = 2}", "{1, ok = 'a'}", "{double = 1}", r"'\x41'", "'a\\\nb'", "tostring'a'", "type{}"],
    *["(function() return 1 end)()", "type(tostring({}))", "tonumber('0x1p4')", "tonumber('0x.8')", "_VERSION"],
    *["redis.sha1hex('a')", "cjson.encode(1)", "#{unpack({1}, 1, 20)}", "assert(1)", "type(pairs)", "#redis"],
]
UNSUPPORTED_STATEMENTS = [
    *["ARGV[1] = 'x'", "repeat until true", "local function f() end", "local p, q p, q = 1, 2", "redis.setresp(3)"],
    *["for i in ipairs(KEYS) do end", "for k, v in pairs({ok = 1}) do end", "table.insert(ARGV, 1)", "error({})"],
    *["redis.call('strlen', KEYS[1])", "redis.call('get', 'undeclared')", "for i = 1, 1e5 do end"],
]
# Redis cannot compile these.
BAD_SYNTAX = [
    *[";;", "do break end", "do return 1 local p end", "(type(1))", "local p (p) = 1", "local p = 'a'[1]", "1"],
    *["local p = {1}[1]", "local p = 1..2", "local p = 3_p = 1", r"local p = '\256'", "local p = 'a\rb'", "--[[ open"],
    *["type\n(1)", "type(1,)", "local p = {,}", "\u00a0", "local p = 0x", "local end", "local p = 1 != 2", "--[=[ ]]"],
]
# Redis compiles these, and fails when it reaches them.
FAILING_STATEMENTS = [
    *["unknown = 1", "KEYS = 1", "local p = unknown", "unknown()", "error('no')", "redis.call()", "type()"],
    *["redis.call('get')", "redis.log(4, 'x')", "redis.log(1)", "do local type = 1 type(2) end", "tonumber()"],
    "do local redis = {} redis.call('del', KEYS[1]) end",
    "local p = nil .. 'a' .. redis.call('del', KEYS[2])",
    "for i = {}, redis.call('del', KEYS[3]) do end",
]

Choice = str | Callable[[], str]


class Script:
    """`text` is the script. `is_supported` says that it has none of the parts that are known to be refused."""

    def __init__(self, chance: random.Random) -> None:
        self.chance = chance
        self.is_supported = True
        self.uses_keys = chance.random() < 0.3
        self.variables: list[tuple[str, str]] = []
        self.depth = 0
        self.loops = 0
        statements = self.statements(chance.randint(0, 4))
        results = [name for name in dict(self.variables) if name != "_"] + [self.expression("any")]
        # Each result has a list of its own, because nil would end the reply.
        all_results = "{" + ", ".join(f"{{{result}}}" for result in results) + "}"
        self.text = f"{statements}return {self.one_of(all_results, all_results, self.values)}"

    def one_of(self, *choices: Choice) -> str:
        choice = self.chance.choice(choices)
        return choice if isinstance(choice, str) else choice()

    def unsupported(self, choices: list[str]) -> str:
        self.is_supported = False
        return self.one_of(*choices)

    def statements(self, count: int) -> str:
        return "".join(self.statement() + self.one_of(*SEPARATORS) for _ in range(count))

    def block(self, *variables: tuple[str, str], is_loop: bool = False) -> str:
        outside = list(self.variables)
        self.variables += variables
        self.depth += 1
        self.loops += is_loop
        text = self.statements(self.chance.randint(1, 2))
        if self.chance.random() < 0.2:
            text += self.one_of("break" if self.loops else "return", lambda: f"return {self.values()}")
        self.loops -= is_loop
        self.depth -= 1
        self.variables = outside
        return f" {text} "

    def statement(self) -> str:
        luck = self.chance.random()
        if luck < 0.01:
            return self.unsupported(UNSUPPORTED_STATEMENTS)
        if luck < 0.02:
            return self.one_of(*BAD_SYNTAX)
        if luck < 0.04:
            return self.one_of(*FAILING_STATEMENTS)
        if luck < 0.35 and self.uses_keys:
            return self.command()
        if self.depth < 2 and self.chance.random() < 0.4:
            return self.one_of(self.condition, self.numeric_for, self.for_each, self.for_each, self.while_loop)
        return self.one_of(self.local, self.local, self.locals, self.assignment, self.assignment, self.log)

    def local(self) -> str:
        name, kind = self.one_of("a", "b", "c", "ok"), self.one_of(*KINDS)
        text = f"local {name} = {self.expression(kind)}"
        self.variables.append((name, kind))
        return text

    def locals(self) -> str:
        names = self.chance.choices(["a", "b", "c", "err"], k=self.chance.randint(1, 3))
        values = self.values()
        self.variables += [(name, "any") for name in names]
        return f"local {', '.join(names)}" + (f" = {values}" if values else "")

    def assignment(self) -> str:
        if not self.variables:
            return self.local()
        name, kind = self.chance.choice(list(dict(self.variables).items()))
        return f"{name} = {self.expression(kind)}"

    def log(self) -> str:
        level = self.one_of("'1'", "2.5", *(f"redis.LOG_{name}" for name in ["DEBUG", "VERBOSE", "NOTICE", "WARNING"]))
        return f"redis.log({level}, {self.expression('any')}{self.extra()})"

    def condition(self) -> str:
        text = f"if {self.expression('any')} then{self.block()}"
        text += self.one_of("", lambda: f"elseif {self.comparison()} then{self.block()}")
        text += self.one_of("", lambda: f"else{self.block()}")
        return self.one_of(f"{text}end", f"{text}end", lambda: f"do{self.block()}end")

    def numeric_for(self) -> str:
        limits = self.one_of(
            *["1, 3", "1, #KEYS", "3, 1, -1", "2, 1", "0.1, 1, 0.7", "'1', '2'", "1, 3, 0", "1, 2, unpack({1, 5})"],
            *["1e-20, 2", "1, nil", "1, 0 / 0"],
        )
        return self.loop(f"for i = {limits}", ("i", "number"))

    def for_each(self) -> str:
        over = f"{self.one_of('ipairs', 'pairs')}({self.expression('list')}{self.extra()})"
        return self.loop(f"for i, v in {over}", ("i", "number"), ("v", "any"))

    def while_loop(self) -> str:
        head = self.one_of("while n < 3", "while n ~= 2 and 1", "while nil")
        return f"local n = 0 {head} do n = n + 1{self.block(is_loop=True)}end"

    def loop(self, head: str, *variables: tuple[str, str]) -> str:
        """Keeps a trace of the loop's variables, which the script returns."""
        self.variables.append(("trace", "text"))
        seen = " .. ".join(f"type({name})" if kind == "any" else name for name, kind in variables)
        return f"local trace = '' {head} do trace = trace .. {seen}{self.block(*variables, is_loop=True)}end"

    def command(self) -> str:
        key = self.one_of("KEYS[1]", "KEYS[2]", "KEYS[#KEYS]", "'one'")
        keys = f"unpack(KEYS{self.one_of('', ', 2', ', 1, 2', ', 3, 3', ', nil, 1')}){self.one_of('', f', {key}')}"
        ttl = self.one_of("ARGV[3]", "ARGV[3] * 2", "tonumber(ARGV[3]) + ARGV[3] * 2")
        call = self.one_of("redis.call", "redis.pcall", "redis['call']")
        # The versions of Redis write other numbers differently.
        exact = ["7", "-2.5", "3 / 8", "2e15", "1e100", "1 / 0"]
        value = self.one_of(*exact, *[lambda: f"tostring({self.expression('text')})"] * 6)
        return self.one_of(
            f"redis.call('set', {key}, {value}, 'NX', 'PX', {ttl})",
            f"redis.call('SET', {key}, ARGV[1], unpack({{'nx', 'px', {ttl}}}))",
            f"redis.call('setnx', {key}, 'yours')",
            f"{call}('{self.one_of('get', 'get', 'type', 'getdel', 'persist')}', {key})",
            f"{call}('{self.one_of('del', 'exists', 'mget')}', {keys})",
            f"{call}('pexpire', {key}, {ttl})",
        )

    def failed_command(self) -> str:
        words = self.one_of("", "'get'", "'get', nil", "'get', {}", "'del', KEYS[1], true", "'expire', KEYS[1], 0.5")
        return self.one_of(f"type(redis.pcall({words}).err)", f"redis.pcall({words}).ok")

    def extra(self) -> str:
        """Arguments that a function does not need."""
        return self.one_of("", "", "", "", lambda: f", {self.expression('any')}")

    def values(self) -> str:
        value = [lambda: self.expression("any")] * 3 + [self.unpack, "nil"]
        return ", ".join(self.one_of(*value) for _ in range(self.chance.randint(0, 4)))

    def unpack(self) -> str:
        bounds = self.chance.choices(["1", "2", "3", "0", "-1", "'2'", "2.7", "nil"], k=self.chance.randint(0, 3))
        call = f"unpack({', '.join([self.expression('list'), *bounds])})"
        return self.one_of(call, call, call, f"({call})")

    def expression(self, kind: str) -> str:
        luck = self.chance.random()
        if luck < 0.002:
            return self.unsupported(UNSUPPORTED_EXPRESSIONS)
        if luck < 0.015:
            kind = "any"
        names = [name for name, known in dict(self.variables).items() if kind in (known, "any")]
        if names and self.chance.random() < 0.3:
            return self.one_of(*names)
        if self.chance.random() < 0.2 * self.depth:
            return self.constant(kind)
        self.depth += 1
        text = {"number": self.number, "text": self.string, "list": self.table, "any": self.anything}[kind]()
        self.depth -= 1
        return text

    def constant(self, kind: str) -> str:
        if kind == "number":
            return self.one_of(*NUMBERS)
        if kind == "text":
            return self.quoted(TEXTS + NUMERALS)
        if kind == "list":
            return self.one_of("KEYS", "ARGV", "{}", "{1, 2, 3}", "{1, nil, 3}", "{false, 'a', nil, nil}")
        return self.one_of("nil", "true", "false", *[lambda: self.constant(self.one_of(*KINDS[:3]))] * 4)

    def quoted(self, texts: list[str]) -> str:
        quote = self.one_of("'", '"')
        return quote + self.one_of(*texts) + quote

    def operand(self) -> str:
        return self.one_of(*[lambda: self.expression("number")] * 4, lambda: self.quoted(NUMERALS), "ARGV[2]")

    def number(self) -> str:
        # Lua confuses the constants 0 and -0, so no product or negation is a constant.
        computed = f"tonumber({self.operand()})"
        return self.one_of(
            lambda: f"{self.operand()} {self.one_of('+', '-', '%')} {self.operand()}",
            lambda: f"({computed} {self.one_of('*', '*', '/')} {self.operand()})",
            lambda: f"{computed} * {self.operand()} - {self.operand()}",
            lambda: f"#({self.expression(self.one_of('text', 'list', 'list'))})",
            f"- {computed}",
            "- '2'",
        )

    def string(self) -> str:
        def part() -> str:
            return self.expression(self.one_of("text", "number"))

        return self.one_of(
            lambda: f"{part()} .. {part()}",
            lambda: f"{part()} .. {part()} .. {part()}",
            lambda: f"tostring({self.one_of(part, part, self.comparison, self.to_number)}{self.extra()})",
            lambda: f"type({self.expression('any')}{self.extra()})",
            lambda: f"{self.one_of('KEYS', 'ARGV')}[{self.one_of('1', '2', '#KEYS')}]",
        )

    def table(self) -> str:
        values = self.values()
        return "{" + values + (self.one_of("", "", ",", ";") if values else "") + "}"

    def comparison(self) -> str:
        kind = self.one_of(*KINDS)
        operators = ["==", "~="] + (["<", "<=", ">", ">="] if kind in ("number", "text") else [])
        one = self.expression(kind)
        other = self.one_of(one, *[lambda: self.expression(kind)] * 2)
        return f"{one} {self.one_of(*operators)} {other}"

    def to_number(self) -> str:
        value = self.one_of(*[lambda: self.quoted(NUMERALS + NEARLY_NUMERALS)] * 3, lambda: self.expression("any"))
        base = self.one_of("", "", "", ", 16", ", 16", ", 2", ", 36", ", '8'", ", 10", ", nil", ", 16.5, 1")
        return f"tonumber({value}{base if self.chance.random() < 0.98 else ', 37'})"

    def reply(self) -> str:
        text = self.one_of(*[lambda: self.expression("text")] * 4, lambda: self.expression("any"))
        return self.one_of(
            f"{{ok = {text}}}",
            f"{{err = {text}}}",
            lambda: f"redis.{self.one_of('status', 'error')}_reply({text}{self.extra()})",
        )

    def item(self) -> str:
        index = self.one_of("1", "2", "3", "0", "-1", "1.5", "'1'", "nil", "true", "1e100", "2 / 2")
        return self.one_of(
            lambda: f"({self.expression(self.one_of('list', 'list', 'text'))})[{index}]",
            lambda: f"({self.one_of(self.reply, self.reply, 'ARGV[1]', 'KEYS')}){self.one_of('.ok', '.err', '[1]')}",
        )

    def anything(self) -> str:
        if self.uses_keys and self.chance.random() < 0.2:
            return self.one_of(self.command, self.command, self.command, self.failed_command)
        return self.one_of(
            *[self.number, self.string, self.string, self.table, self.comparison, self.comparison],
            *[self.to_number, self.reply, self.item, self.unpack],
            lambda: f"{self.expression('any')} {self.one_of('and', 'or')} {self.expression('any')}",
            lambda: f"not ({self.expression('any')})",
            lambda: self.one_of(self.log, "redis.replicate_commands()", "type", "redis.call", "not 1 == 2"),
        )
