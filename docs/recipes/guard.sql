-- Palisade's guard for PostgreSQL (9.5 and later): copy it into your migrations.
--
-- The table has one row for each resource, with the largest fencing token that was accepted for it.
-- Call palisade_pass(resource, token) in each transaction, before you read or write the resource.
-- Never call the function in a separate transaction: the fencing token and your writes must be
-- committed together.

CREATE TABLE palisade_fence (
    resource text   PRIMARY KEY,
    token    bigint NOT NULL CHECK (token > 0)
);

-- Stores the fencing token, and locks the resource's row until the transaction ends. So transactions
-- on the same resource run one after the other. If the fencing token is smaller than the stored one,
-- the function raises the error PF001. The transaction then has no effect. Do not repeat it with this
-- fencing token.
CREATE FUNCTION palisade_pass(of_resource text, of_token bigint) RETURNS void
LANGUAGE plpgsql AS $$
BEGIN
    INSERT INTO palisade_fence AS fence (resource, token)
    VALUES (of_resource, of_token)
    ON CONFLICT (resource) DO UPDATE SET token = excluded.token
    WHERE fence.token <= excluded.token;
    IF NOT FOUND THEN
        RAISE EXCEPTION 'fencing token % of % is stale', of_token, of_resource
            USING ERRCODE = 'PF001',
                  HINT = 'The lock has been granted to someone else since. Stop; do not retry.';
    END IF;
END
$$;
